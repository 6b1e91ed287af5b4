//! CLIENT LIST, KILL and UNBLOCK cover all nodes.

use quorate_protocol::NodeId;
use quorate_sim::Options;

use super::{Redis, grown, on_each_engine};

fn reaches_all_nodes(options: Options) {
    on_each_engine(options, async |world| {
        let mut admin = Redis::at(world, 1);
        admin.run("ACL SETUSER shop on >old ~* +@all").await;
        let mut shops = [1, 2, 3].map(|node| Redis::at(world, node));
        let mut ids = vec![];
        for shop in &mut shops {
            ids.push(shop.run("AUTH shop old; CLIENT ID").await[4..].to_owned());
        }
        let listed = admin.run("CLIENT LIST USER shop").await;
        let listed = Vec::from_iter(listed.lines().filter_map(|it| it[3..].split(' ').next()));
        assert_eq!(listed, ids);

        shops[2].send("BLPOP queue 0").await;
        world.sleep_ms(100).await;
        let unblock =
            format!("CLIENT UNBLOCK {0}; CLIENT UNBLOCK {0}; CLIENT UNBLOCK {1}", ids[2], ids[1]);
        assert_eq!(admin.run(&unblock).await, "1; 0; 0");
        assert_eq!(shops[2].receive().await, "(nil)");

        let revoke =
            "ACL SETUSER shop resetpass >new; CLIENT KILL USER shop; CLIENT LIST USER shop";
        assert_eq!(admin.run(revoke).await, "OK; 3; ");
        for shop in &mut shops {
            assert!(shop.0.receive().await.is_none(), "the connection is closed");
        }
    });
}

#[test]
fn client_list_kill_and_unblock_reach_all_nodes() {
    reaches_all_nodes(Options::servers(3));
    reaches_all_nodes(grown());
}

#[test]
fn node_that_has_missed_a_kill_closes_its_older_connections_when_it_returns() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut admin, mut before) = (Redis::at(world, 1), Redis::at(world, 3));
        admin.run("ACL SETUSER shop on nopass ~* +@all").await;
        before.run("AUTH shop any").await;
        world.net.partition([[NodeId(1), NodeId(2)].into(), [NodeId(3)].into()].into());
        assert_eq!(admin.run("CLIENT KILL USER shop").await, "0");
        world.sleep_ms(3000).await;
        let mut after = Redis::at(world, 3);
        after.run("AUTH shop any").await;
        world.net.heal();
        world.sleep_ms(3000).await;
        assert!(before.0.receive().await.is_none(), "the connection is closed");
        assert_eq!(after.run("ACL WHOAMI").await, "shop");
    });
}
