//! The calls of `Db` against etcd, which knows no request IDs.

use std::time::Duration;

use quorate_client::store::Conditional;

use crate::common::Cluster;

#[tokio::test]
async fn everyday_operations_need_no_extension() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let db = cluster.client().await.db().with_ttl(Duration::from_secs(600));
    assert_eq!(db.create("k", "1").await, Ok(Conditional::Applied { revision: 2 }));
    assert_eq!(db.put("k", "2").await.unwrap().revision, 3);
    assert_eq!(db.put_if("k", "3", 2).await, Ok(Conditional::Conflict(db.get("k").await.unwrap())));
    assert_eq!((db.add("k", 5).await, db.renew("k").await), (Ok(7), Ok(true)));
    assert_ne!(db.get("k").await.unwrap().unwrap().lease, 0);
    assert_eq!(db.delete_if("k", 4).await, Ok(Conditional::Applied { revision: 5 }));

    let db = cluster.client().await.db();
    let keys: Vec<_> = (0..300).map(|number| number.to_string()).collect();
    db.put_many(keys.iter().map(|key| (key, key))).await.unwrap();
    let values: Vec<_> = db.get_many(&keys).await.unwrap().into_iter().map(|kv| kv.unwrap().value).collect();
    assert_eq!(values, keys);
    assert_eq!(db.delete("7").await.unwrap().deleted, 1);
}
