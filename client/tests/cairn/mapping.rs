//! Zero-copy reads.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use cairn_client::{Client, Mapping};

use crate::{Node, TestResult};

fn socket(node: &Node) -> PathBuf {
    node.dir.path().join("data/cairn.sock")
}

async fn local_client(node: &Node) -> Client {
    Client::connect(format!("unix://{}", socket(node).display())).await.unwrap()
}

fn path_of(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Returns the inode that the kernel reports for the mapping.
fn inode(mapping: &Mapping) -> Option<u64> {
    let start = format!("{:x}-", mapping.as_ptr().addr());
    let maps = fs::read_to_string("/proc/self/maps").ok()?;
    maps.lines().find(|line| line.starts_with(&start))?.split(' ').nth(4)?.parse().ok()
}

#[tokio::test]
async fn a_mapping_is_the_nodes_file_and_outlives_it() -> TestResult {
    let node = Node::start(&[]);
    let local = local_client(&node).await.database(20);
    let tcp = Client::connect(node.url() + "&db=20").await?;
    let (bytes, mut mappings) = (b"seven b".repeat(30_000), Vec::new());
    local.set("string", &bytes).await?;
    local.put_artifact("artifact", bytes.len() as u64, &bytes[..]).await?;
    for key in ["string", "artifact"] {
        let file = local.open_file(key).await?.unwrap();
        for client in [local.clone(), tcp.clone()] {
            let mapping = tokio::spawn(async move { client.map(key).await }).await??.unwrap();
            assert_eq!(inode(&mapping), Some(file.metadata()?.ino()), "{key}");
            mappings.push(mapping);
        }
    }
    let string = local.open_file("string").await?.unwrap();
    assert!(File::create(path_of(&string)).is_err(), "a reader has truncated it");
    local.set("string", "").await?;
    local.put_artifact("artifact", 0, tokio::io::empty()).await?;
    local.sadd("set", ["m"]).await?;
    for client in [local, tcp] {
        assert!(client.map("string").await?.unwrap().is_empty());
        assert!(client.map("artifact").await?.unwrap().is_empty());
        assert!(client.map("missing").await?.is_none());
        assert_eq!(client.map("set").await.unwrap_err().code(), Some("WRONGTYPE"));
    }
    drop(node);
    assert!(mappings.iter().all(|it| it.is_zero_copy() && it[..] == bytes));
    Ok(())
}

#[tokio::test]
async fn a_file_that_could_be_truncated_is_copied() -> TestResult {
    let node = Node::start(&[]);
    let client = local_client(&node).await;
    client.put_artifact("a", 5, &b"bytes"[..]).await?;
    let file = client.open_file("a").await?.unwrap();
    let link = node.dir.path().join("link");
    fs::hard_link(fs::read_link(path_of(&file))?, &link)?;
    let linked = client.map("a").await?.unwrap();
    fs::remove_file(link)?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    let writable = client.map("a").await?.unwrap();
    File::create(path_of(&file))?;
    assert!([linked, writable].iter().all(|it| !it.is_zero_copy() && &it[..] == b"bytes"));
    assert!(Client::connect(node.url() + "&retry_for=0").await?.map("a").await.is_err());
    Ok(())
}

#[tokio::test]
async fn a_value_is_copied_if_the_socket_belongs_to_another_node() -> TestResult {
    let (node, other) = (Node::start(&[]), Node::start(&[]));
    fs::rename(socket(&other), socket(&node))?;
    let client = Client::connect(node.url()).await?;
    for value in ["", "own"] {
        client.set("k", value).await?;
        let copy = client.map("k").await?.unwrap();
        assert_eq!((&copy[..], copy.is_zero_copy()), (value.as_bytes(), false));
    }
    assert!(client.map("missing").await?.is_none());
    Ok(())
}

#[tokio::test]
async fn remote_readers_share_one_verified_file() -> TestResult {
    let node = Node::start(&[]);
    fs::remove_file(socket(&node))?;
    let (client, bytes) = (Client::connect(node.url()).await?, b"seven b".repeat(700_000));
    client.put_artifact("a", bytes.len() as u64, &bytes[..]).await?;
    let (first, second) = tokio::try_join!(client.map("a"), client.map("a"))?;
    let mappings = [first.unwrap(), second.unwrap()];
    assert!(mappings.iter().all(|it| !it.is_zero_copy() && it[..] == bytes));
    assert_eq!(inode(&mappings[0]), inode(&mappings[1]));

    let (id, maps) =
        (client.artifact("a").await?.unwrap().id, fs::read_to_string("/proc/self/maps")?);
    let line = maps.lines().find(|line| line.ends_with(&id)).expect("a file is mapped");
    let path = &line[line.find('/').unwrap()..];
    assert!(File::open(path)?.try_lock().is_err(), "it could be evicted");
    drop(mappings);
    fs::write(path, vec![0; bytes.len()])?;
    assert!(client.map("a").await?.unwrap()[..] == bytes);
    Ok(fs::remove_file(path)?)
}
