//! Artifacts through the Rust client.

use std::io::Read;

use cairn_client::{Client, Error};
use cairn_tests::node::NodeOptions;
use cairn_tests::scratch::{Medium, Scratch};

#[tokio::test]
async fn artifacts_are_put_read_opened_and_adopted() -> Result<(), Box<dyn std::error::Error>> {
    let scratch = Scratch::new(Medium::Memory);
    let socket = format!("{}/socket", scratch.path().display());
    let node = NodeOptions::new(&scratch.path().join("data")).set("unixsocket", &socket).start();
    let remote = Client::connect(format!("redis://{}/20", node.address())).await?;
    let local = Client::connect(format!("unix://{socket}")).await?.database(20);
    let bytes = b"seven b".repeat(700_000);
    for client in [&remote, &local] {
        client.put_artifact("a", 4_900_000, &bytes[..]).await?;
        for wrong in [2, 4] {
            let put = client.put_artifact("a", wrong, &b"abc"[..]).await;
            assert!(matches!(put, Err(Error::Usage(_))), "{put:?}");
        }
        assert!(!client.put_artifact_if_absent("a", 0, tokio::io::empty()).await?);
        let (artifact, mut copy) = (client.artifact("a").await?.expect("it is there"), Vec::new());
        artifact.copy_to(&mut copy).await?;
        assert!(copy == bytes && artifact.crc32 == crc32fast::hash(&bytes));
    }
    assert!(matches!(remote.open_file("a").await, Err(Error::Usage(_))));
    let mut file = local.open_file("a").await?.expect("it is there");
    let old = remote.artifact("a").await?.expect("it is there");

    let path = scratch.path().join("new");
    std::fs::write(&path, "adopted")?;
    local.adopt_artifact("a", &path).await?;
    assert_eq!(remote.artifact("a").await?.expect("it is there").read_at(2, 99).await?, b"opted");
    assert_eq!(old.read_at(0, 1).await.expect_err("replaced").code(), Some("CHANGED"));
    remote.del(["a"]).await?;
    assert_eq!(old.read_at(0, 1).await.expect_err("deleted").code(), Some("CHANGED"));
    assert!(local.artifact("a").await?.is_none() && local.open_file("a").await?.is_none());
    let mut kept = Vec::new();
    file.read_to_end(&mut kept)?;
    assert!(kept == bytes);
    Ok(())
}
