//! Queries as client libraries send them: LangGraph's checkpointer and store, redisvl, LangChain.

use super::super::Dialect::{One, Two};
use super::super::ast::{Bound, Node, NodeKind, TagValue};
use super::*;

/// Parses a query against the fields that the libraries define.
fn read(dialect: Dialect, text: &str) -> Result<Query, String> {
    let tag = FieldKind::Tag(TagRules { separator: Some(b','), case_sensitive: false });
    let kinds: [(&str, FieldKind); 4] = [
        ("thread_id source session_id session_tag role key user c", tag),
        ("content prefix job _index_name", FieldKind::Text { stemmed: true }),
        ("step age", FieldKind::Numeric),
        ("loc", FieldKind::Geo),
    ];
    let fields = kinds.iter().fold(Fields::sample(), |fields, (names, kind)| {
        names.split(' ').fold(fields, |fields, name| fields.with(name, *kind))
    });
    read_with(&fields, dialect, text)
}

fn tag(field: &str, value: &str) -> Node {
    let values = vec![TagValue::Exact(value.into())];
    Node::new(NodeKind::Tags { field: field.into(), values })
}

#[test]
fn filters_have_the_tree_that_their_writers_expect() {
    let filter = read(Two, "((@thread_id:{t1} @source:{loop}) @step:[0 0])").unwrap().root;
    let zero = Bound { value: 0.0, inclusive: true };
    let step = Node::new(NodeKind::Range { field: b"step".to_vec(), min: zero, max: zero });
    let both = Node::new(NodeKind::And(vec![tag("thread_id", "t1"), tag("source", "loop")]));
    assert_eq!(filter.kind, NodeKind::And(vec![both, step]));

    // `AND` and `a` are stop words, so only the tag remains.
    let history = read(Two, "@content:(a) AND @session_id:{s}").unwrap().root;
    assert_eq!(history, tag("session_id", "s"));

    // These queries have no DIALECT. The store escapes the dots in namespaces, in both queries and
    // documents.
    for query in [r"@t:user\.1 @key:{k1}", r#"(@t:("user\.1") @key:{k1})"#] {
        let NodeKind::And(parts) = read(One, query).unwrap().root.kind else { panic!("{query}") };
        assert!(
            matches!(&parts[0].kind, NodeKind::Word { word, .. } if word == b"user.1"),
            "{query}"
        );
        assert_eq!(parts[1], tag("key", "k1"));
    }
}

#[test]
fn all_queries_of_the_libraries_are_understood() {
    let one = [r"@prefix:user\.1 @key:{k1}", r"(@prefix:user\.1 @key:{k1})", "@prefix:user*"];
    let two = [
        "@thread_id:{t1}",
        "@session_tag:{01M7Y0Y209CA2WXSGN8ETR58TQ}",
        "(@session_tag:{01M7Y0Y21X6680FNK6J576GVFX} @role:{user})",
        r"((@user:{b\ c|a} @age:[5 +inf]) | (@job:(eng*) @loc:[1.0 2.0 5 km]))",
        r"((@user:{b\ c|a} @age:[5 +inf]) | (@job:(eng*) @loc:[1.0 2.0 5 km]))=>[KNN 3 @v $vector AS vector_distance]",
        "*=>[KNN 10 @v $vector EF_RUNTIME $k AS vector_distance]",
        "@prefix:user*=>[KNN 5 @v $vector AS vector_distance]",
        "@_index_name:(\"vs\")=>[KNN 2 @v $vector AS vector_distance]",
        "@c:{1}=>[KNN 2 @v $vector AS vector_distance]",
        "(@v:[VECTOR_RANGE $r $vector]=>{$YIELD_DISTANCE_AS: vector_distance} (@user:{bob} @age:[(2 +inf]))",
        "@v:[VECTOR_RANGE $r $vector]=>{$YIELD_DISTANCE_AS: vector_distance}",
        "@job:(big | dog)",
        "(-@user:{a})",
        "@job:(%%engine%%)",
        "~@job:(a | b)",
        "(@user:{a})=>{$weight:2}",
    ];
    for (dialect, query) in
        one.map(|query| (One, query)).into_iter().chain(two.map(|query| (Two, query)))
    {
        assert!(read(dialect, query).is_ok(), "{query}: {:?}", read(dialect, query));
    }
    let query = read(Two, "@prefix:user*=>[KNN 5 @v $vector AS vector_distance]").unwrap();
    assert_eq!(query.root.kind, NodeKind::Prefix(b"user".to_vec()));
    let knn = query.knn.unwrap();
    assert_eq!(
        (knn.k, knn.blob, knn.distance_as),
        (5, b"blob".to_vec(), b"vector_distance".to_vec())
    );
}
