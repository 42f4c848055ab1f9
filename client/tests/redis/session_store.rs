//! The store for tower-sessions.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use cairn_client::{Cmd, Sessions};
use cairn_needs::needs;
use tower_sessions_core::session_store::{CachingSessionStore, Error};
use tower_sessions_core::{Session, SessionStore};

use crate::Redis;

#[needs(redis)]
#[tokio::test]
async fn sessions_do_not_collide_or_resurrect() -> Result<(), Box<dyn std::error::Error>> {
    let redis = Redis::start();
    let client = redis.client().await;
    let store = Arc::new(Sessions::new(client.clone(), "s:"));
    let session = Session::new(None, store.clone(), None);
    session.insert("user", "ada").await?;
    session.save().await?;
    let mut first = store.load(&session.id().unwrap()).await?.unwrap();
    assert_eq!(first.data["user"], "ada");

    let (mut second, key) = (first.clone(), format!("s:{}", first.id));
    store.create(&mut second).await?;
    assert_ne!(second.id, first.id);
    store.delete(&second.id).await?;
    store.save(&second).await?;
    assert_eq!(store.load(&second.id).await?, None);

    first.expiry_date = (UNIX_EPOCH + Duration::from_secs(1 << 33)).into();
    store.save(&first).await?;
    assert_eq!(client.call::<u64>(Cmd::new("EXPIRETIME").arg(&key)).await?, 1 << 33);
    first.expiry_date = UNIX_EPOCH.into();
    store.save(&first).await?;
    assert_eq!(store.load(&first.id).await?, None);
    client.set(key, "no JSON").await?;
    assert!(matches!(store.load(&first.id).await, Err(Error::Decode(_))));
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn a_cache_is_refilled_from_its_backing_store() -> Result<(), Box<dyn std::error::Error>> {
    let redis = Redis::start();
    let client = redis.client().await;
    let cache = Sessions::cache(client.clone(), "c:");
    let store =
        Arc::new(CachingSessionStore::new(cache.clone(), Sessions::new(client.clone(), "s:")));
    let session = Session::new(None, store.clone(), None);
    session.insert("user", "ada").await?;
    session.save().await?;
    let id = session.id().unwrap();
    assert_eq!(client.del([format!("c:{id}")]).await?, 1);

    let mut record = store.load(&id).await?.unwrap();
    assert_eq!(cache.load(&id).await?.as_ref(), Some(&record));
    cache.create(&mut record).await?;
    assert_eq!(record.id, id);
    store.delete(&id).await?;
    assert_eq!(store.load(&id).await?, None);
    Ok(())
}
