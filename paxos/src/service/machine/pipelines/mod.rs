//! What the replicas do for [pipelines](crate::service::Pipeline).
//!
//! | module | job |
//! |---|---|
//! | `wire` | a pipeline's commands and queries, and their results |
//! | `table` | decides which of the commands are executed |

mod table;
pub(crate) mod wire;

pub(super) use self::table::Pipelines;
