//! Steps the wall clocks of all machines, while the workloads run and a node restarts.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use kvstore_resp::Value;
use tokio::time::{Instant, sleep};

use super::{cluster::Cluster, feature::Feature, operator::eventually, supervisor::Stop};

const TTL_MILLIS: i64 = 600_000;
/// A service follows a forward jump of up to 15 hours at once.
const MAX_FOLLOWED_MILLIS: i64 = 15 * 3_600_000;

/// Fails unless every node raises an alarm, or in a service follows the clocks, and a TTL keeps running at the true rate.
pub(super) async fn step_all(cluster: &Cluster) -> Result<(), String> {
    let plan = &cluster.world.plan;
    let has_ttls = !plan.has(Feature::Service) && !plan.evicts;
    let set_clocks = |millis| {
        cluster.world.event(format_args!("all clocks are {millis} ms ahead"));
        cluster
            .members()
            .into_iter()
            .for_each(|node| cluster.machine(node).skew_millis.store(millis, Relaxed));
    };
    let ask = async |line: &str| {
        let send = async || match cluster.send(cluster.members_with_data()[0], line).await? {
            error @ Value::Error(_) => Err(error.to_text()),
            reply => Ok(reply.to_text()),
        };
        eventually(line, send).await
    };
    let before_set = Instant::now();
    if has_ttls {
        ask(&format!("SET lease 1 PX {TTL_MILLIS}")).await?;
    }
    let after_set = Instant::now();

    let millis = if fastrand::bool() { 60_000 } else { -60_000 } << fastrand::u32(..20);
    let follows = plan.has(Feature::Service) && (0..=MAX_FOLLOWED_MILLIS).contains(&millis);
    set_clocks(millis);
    cluster.world.reach("all clocks are wrong");
    let restarted = cluster.any_member();
    cluster.stop_node(restarted, Stop::any()).await;
    cluster.start_node(restarted);
    cluster.wait_until_ready().await?;
    // The alarm is raised once the difference has lasted a second.
    sleep(Duration::from_secs(3)).await;
    for node in cluster.members_with_data() {
        let report: paxos_server::admin::Report = cluster.status(node).await?;
        if report.alarms.iter().any(|alarm| alarm.starts_with("cluster time is")) == follows {
            return Err(format!(
                "with clocks {millis} ms ahead, node {node} has the alarms {:?}",
                report.alarms
            ));
        }
    }
    if has_ttls {
        let least = after_set.elapsed().as_millis() as i64;
        let left = ask("PTTL lease").await?;
        let most = before_set.elapsed().as_millis() as i64;
        if !left
            .parse()
            .is_ok_and(|left: i64| (least * 99 / 100 - 50..most + 100).contains(&(TTL_MILLIS - left)))
        {
            return Err(format!("after {least} to {most} ms, {left} are left of a TTL of {TTL_MILLIS}"));
        }
    }
    set_clocks(0);
    Ok(())
}
