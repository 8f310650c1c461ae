//! Golden transcripts of what the planners do in typical situations. To record a new transcript, run
//! `INSTA_UPDATE=always cargo test -p skep-orchestrator golden`. Read the transcript before you commit it.

use super::script::run;

macro_rules! golden {
    ($($name:ident),* $(,)?) => {$(
        #[test]
        fn $name() {
            let script = include_str!(concat!("scripts/", stringify!($name), ".txt"));
            insta::assert_snapshot!(stringify!($name), run(script));
        }
    )*};
}

golden!(
    create_scale_remove,
    rejected,
    restart_policy,
    restart_window,
    node_down,
    drain_and_pause,
    rolling_update,
    update_failures,
    update_stops,
    update_pace,
    start_first,
    placement,
    cut_off,
    resources,
    enforcer,
    volumes,
    moves,
    move_failures,
    move_refusals,
    payloads,
    rebalance,
    allocation,
    lost_addresses,
    local_networks,
    subnets,
    subnet_sizes,
    ingress_network,
    ipv6,
    own_networks,
    refusals,
    assignments,
    history,
    down_for_a_day,
    floating_ips,
    floating_ip_ranks,
    ingress_local,
    global,
    global_update,
    jobs,
    global_jobs,
    cron,
    explain,
    gateway,
);
