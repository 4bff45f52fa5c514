//! `HyperLogLog`.

pub(super) const COMMANDS: &[&str] = &[
    "PFADD sketch [ value ]*",
    "PFADD sketch [ integer | float | small | value ]+",
    "PFADD sketch [ integer | float | small | value ]+",
    "PFADD sketch integer float small value integer float small value integer float small value",
    "PFCOUNT sketch",
    "PFCOUNT [ sketch ]+",
    "PFMERGE sketch [ sketch ]*",
    "GET sketch",
    "DEL sketch",
    "SET sketch value",
];
