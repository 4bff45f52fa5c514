//! Geospatial indexes.

pub(super) const COMMANDS: &[&str] = &[
    "GEOADD key [ longitude latitude town ]+",
    "GEOADD key [ longitude latitude town ]++",
    "GEOADD key [ NX | XX | CH ]* [ longitude latitude town ]+",
    "GEODIST key town town",
    "GEODIST key town town unit",
    "GEOHASH key [ town ]+",
    "GEOPOS key [ town ]+",
    "GEORADIUS key longitude latitude distance unit [ WITHDIST | WITHHASH | WITHCOORD | ASC | DESC | COUNT small | ANY ]*",
    "GEORADIUS key longitude latitude distance unit [ STORE key | STOREDIST key | WITHDIST ]*",
    "GEORADIUSBYMEMBER key town distance unit [ WITHDIST | WITHHASH | WITHCOORD | ASC | DESC | COUNT small | STORE key ]*",
    "GEORADIUSBYMEMBER_RO key town distance unit [ WITHDIST | ASC | DESC | COUNT small | STORE key ]*",
    "GEORADIUS_RO key longitude latitude distance unit [ WITHDIST | ASC | DESC | COUNT small | STORE key ]*",
    "GEOSEARCH key FROMLONLAT longitude latitude BYRADIUS distance unit [ WITHDIST | WITHHASH | WITHCOORD | ASC | DESC | COUNT small ]*",
    "GEOSEARCH key FROMLONLAT longitude latitude BYBOX distance distance unit [ WITHDIST | WITHHASH | WITHCOORD | ASC | DESC | COUNT small ]*",
    "GEOSEARCH key FROMMEMBER town BYRADIUS distance unit [ WITHDIST | ASC | DESC | COUNT small ANY ]*",
    "GEOSEARCH key [ FROMMEMBER town | FROMLONLAT longitude latitude | BYRADIUS distance unit | BYBOX distance distance unit | STOREDIST ]+ ASC DESC",
    "GEOSEARCHSTORE key key FROMMEMBER town BYBOX distance distance unit [ STOREDIST | COUNT small | WITHDIST ]*",
];
