//! Reads on the only voter, which do not ask Raft.

use super::*;
use futures::FutureExt;
use quorate_testkit::wait::eventually;

#[tokio::test]
async fn a_read_completes_on_the_callers_thread_but_does_not_keep_it() {
    let db = Node::temporary().await.unwrap().db();
    db.put("k", "v").await.unwrap();
    assert_eq!(db.get("k").now_or_never().unwrap().unwrap().unwrap().value, "v");
    let writer = db.clone();
    tokio::spawn(async move { writer.delete("k").await });
    while db.get("k").await.unwrap().is_some() {}
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn reads_stay_linearizable_while_a_second_voter_is_added() {
        let dir = tempfile::tempdir().unwrap();
        let members = ["a", "b"].map(|name| (name, free_url()));
        let builder = |(name, url): &(&str, String)| Node::builder(dir.path().join(name)).name(*name).peer_url(url);
        let first = builder(&members[0]).open().await.unwrap();
        first.member_add(vec![members[1].1.clone()], true).await.unwrap();
        let second = builder(&members[1]).initial_cluster(members.clone()).join_existing().open().await.unwrap();

        // The second member can apply a write before the first does.
        let check = async {
            for _ in 0..100 {
                let seen = async {
                    let revision = second.local().header().revision;
                    while second.local().header().revision == revision {
                        tokio::task::yield_now().await;
                    }
                    let seen = second.local().header().revision;
                    assert!(first.keyspace().get("k").await.unwrap().unwrap().mod_revision >= seen);
                };
                let put = async { second.db().put("k", "").await.unwrap() };
                let ((), put) = futures::future::join(seen, put).await;
                assert_eq!(first.db().get("k").await.unwrap().unwrap().mod_revision, put.revision);
            }
        };
        let promote = eventually("the promotion", async || {
            first.local().header().revision.get() > 40 && first.member_promote(second.member_id()).await.is_ok()
        });
        tokio::join!(check, promote);

        second.shutdown().await;
        assert!(first.db().get("k").await.is_err(), "one of two voters is no quorum");
        first.shutdown().await;
    }
}
