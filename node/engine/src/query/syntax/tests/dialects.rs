//! Query semantics in each dialect, as documented by RediSearch.

use super::super::Dialect::{One, Two};
use super::*;

#[test]
fn precedence_depends_on_dialect() {
    let rows = [
        ("(one two)", "INTERSECT { 1one 1two }", "INTERSECT { 1one 1two }"),
        (
            "hello world | \"goodbye\" moon",
            "INTERSECT { UNION { INTERSECT { 1hello 1world } goodbye } 1moon }",
            "UNION { INTERSECT { 1hello 1world } INTERSECT { EXACT { goodbye } 1moon } }",
        ),
        (
            "hello world | goodbye moon",
            "UNION { INTERSECT { 1hello 1world } INTERSECT { 1goodbye 1moon } }",
            "UNION { INTERSECT { 1hello 1world } INTERSECT { 1goodbye 1moon } }",
        ),
        (
            "-hello world",
            "NOT{ INTERSECT { 1hello 1world } }",
            "INTERSECT { NOT{ 1hello } 1world }",
        ),
        (
            "-(hello world)",
            "NOT{ INTERSECT { 1hello 1world } }",
            "NOT{ INTERSECT { 1hello 1world } }",
        ),
        (
            "hello | -\"world\" again",
            "UNION { 1hello NOT{ INTERSECT { world 1again } } }",
            "UNION { 1hello INTERSECT { NOT{ EXACT { world } } 1again } }",
        ),
        (
            "hello ~-\"world\" ~again",
            "INTERSECT { 1hello OPTIONAL{ NOT{ world } } OPTIONAL{ 1again } }",
            "INTERSECT { 1hello OPTIONAL{ NOT{ EXACT { world } } } OPTIONAL{ 1again } }",
        ),
        (
            "\"hello\" \"world\" | \"goodbye\" \"moon\"",
            "INTERSECT { hello UNION { world goodbye } moon }",
            "UNION { INTERSECT { EXACT { hello } EXACT { world } } \
             INTERSECT { EXACT { goodbye } EXACT { moon } } }",
        ),
        (
            "@plain:hello world @n:[1 2]",
            "INTERSECT { @plain:INTERSECT { @plain:hello @plain:world } \
             NUMERIC {1.000000 <= @n <= 2.000000} }",
            "INTERSECT { @plain:hello 1world NUMERIC {1.000000 <= @n <= 2.000000} }",
        ),
        (
            "-@tag:{a} @plain:(x) -@tag:{b}",
            "INTERSECT { NOT{ INTERSECT { TAG:@tag { a } @plain:x } } NOT{ TAG:@tag { b } } }",
            "INTERSECT { NOT{ TAG:@tag { a } } @plain:x NOT{ TAG:@tag { b } } }",
        ),
    ];
    for (query, one, two) in rows {
        assert_eq!(tree(One, query), expand(one), "{query} in dialect 1");
        for dialect in [Two, Dialect::Three, Dialect::Four] {
            assert_eq!(tree(dialect, query), expand(two), "{query} in {dialect:?}");
        }
    }
}

/// Asserts the parse trees of dialect 2 queries.
fn check(rows: &[(&str, &str)]) {
    let wrong: Vec<_> = (rows.iter())
        .map(|(query, wanted)| (query, wanted, tree(Two, query)))
        .filter(|(_, wanted, found)| found != *wanted)
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Expands each word prefixed with `1` into the union of the word and its stem.
fn expand(tree: &str) -> String {
    let expanded = tree.split(' ').map(|part| match part.strip_prefix('1') {
        Some("goodbye") => "UNION { goodbye +goodby(expanded) goodby(expanded) }".to_owned(),
        Some(word) if word.starts_with(char::is_alphabetic) => {
            format!("UNION {{ {word} +{word}(expanded) }}")
        }
        _ => part.to_owned(),
    });
    expanded.collect::<Vec<_>>().join(" ")
}

#[test]
fn words_and_patterns() {
    let rows = [
        ("*", "<WILDCARD>"),
        ("((*))", "<WILDCARD>"),
        (
            "@plain:(hel* *llo *ell*)",
            "@plain:INTERSECT { @plain:PREFIX{hel*} @plain:SUFFIX{*llo} @plain:INFIX{*ell*} }",
        ),
        ("%hello% %%hallo%% %%%hullo%%%", "INTERSECT { FUZZY{hello} FUZZY{hallo} FUZZY{hullo} }"),
        ("w'H?l*o'", "WILDCARD{h?l*o}"),
        (r"w'it\'s'", "WILDCARD{it's}"),
        ("@plain:(w'abc?')", "@plain:WILDCARD{abc?}"),
        ("star*moon", "INTERSECT { PREFIX{star*} UNION { moon +moon(expanded) } }"),
        ("@plain:(foo-bar)", "@plain:INTERSECT { @plain:foo @plain:NOT{ @plain:bar } }"),
        (r"@plain:user\.1", "@plain:user.1"),
        (
            "@plain:(2024-05-01 gpt-4)",
            "@plain:INTERSECT { @plain:2024 @plain:05 @plain:01 @plain:gpt @plain:4 }",
        ),
        ("@plain:(don't can't)", "@plain:INTERSECT { @plain:don @plain:t @plain:can @plain:t }"),
        ("@plain:'hello world'", "@plain:EXACT { @plain:hello @plain:world }"),
        (
            "@plain:\"Wells Fargo Bank, the Association\"",
            "@plain:EXACT { @plain:wells @plain:fargo @plain:bank @plain:association }",
        ),
        ("705", "705"),
        ("-20", "-20"),
        (r"-\20", "NOT{ 20 }"),
        ("@plain:$word", "@plain:running"),
        ("$word*", "PREFIX{running*}"),
        ("@t|body:(Text)", "@t|body:UNION { @t|body:text @t|body:+text(expanded) }"),
        ("the", "<empty>"),
        ("@plain:(The) AND @tag:{s}", "TAG:@tag { s }"),
        ("a|for|Hello", "UNION { hello +hello(expanded) }"),
        (
            "@plain:x=>{$weight: 2; $slop: 1}",
            "@plain:x => { $weight: 2; $slop: 1; $inorder: false; }",
        ),
        ("@full:\"\"", "@full:"),
        (
            "ismissing(@full) -IsMissing( @all )",
            "INTERSECT { ISMISSING{full} NOT{ ISMISSING{all} } }",
        ),
        ("שלום", "UNION { שלום +שלום(expanded) }"),
    ];
    check(&rows);
    assert_eq!(
        tree(Two, "(foo bar)=>{$weight: 0.5; $slop: 2; $inorder: true}"),
        "INTERSECT { UNION { foo +foo(expanded) } UNION { bar +bar(expanded) } } \
         => { $weight: 0.5; $slop: 2; $inorder: true; }"
    );
}

#[test]
fn tags_are_literal() {
    let rows = [
        ("@tag:{ Hello World | b }", "TAG:@tag { hello world b }"),
        ("@Case:{A\\ b}", "TAG:@Case { A b }"),
        (
            "@tag:{3d3586fe-0416-4572-8ce1 | joe@mail.com}",
            "TAG:@tag { 3d3586fe-0416-4572-8ce1 joe@mail.com }",
        ),
        (r"@tag:{a\}b|a\|b|a\\b|a\ }", r"TAG:@tag { a}b a|b a\b a }"),
        ("@tag:{\"a|b-c d\" | 'x}y'}", "TAG:@tag { a|b-c d x}y }"),
        (r#"@tag:{"_@12\345"}"#, r"TAG:@tag { _@12\345 }"),
        ("@tag:{'tis}", "TAG:@tag { 'tis }"),
        ("@tag:{tech* | *ple | *pl*}", "TAG:@tag { PREFIX{tech*} SUFFIX{*ple} INFIX{*pl*} }"),
        ("@tag:{\"a-b*\"* | *\"c:d\"}", "TAG:@tag { PREFIX{a-b**} SUFFIX{*c:d} }"),
        (r"@tag:{\*literal | \$literal}", "TAG:@tag { *literal $literal }"),
        ("@tag:{w'-@??' | $id | $id*}", "TAG:@tag { WILDCARD{-@??} a-b|c PREFIX{a-b|c*} }"),
        ("@all:{\"\"}", "TAG:@all { }"),
        ("@tag:{as is the with by}", "TAG:@tag { as is the with by }"),
        ("@tag:{x}=>{$weight: 3.4}", "TAG:@tag { x } => { $weight: 3.4; }"),
    ];
    check(&rows);
}

#[test]
fn numeric_geo_and_vector_clauses() {
    let rows = [
        ("@n:[(1 +inf]", "NUMERIC {1.000000 < @n <= inf}"),
        ("@n:[-INF (-2.5]", "NUMERIC {-inf <= @n < -2.500000}"),
        ("@n:[.1 $k]", "NUMERIC {0.100000 <= @n <= 7.000000}"),
        ("@n:[(-$k $k]", "NUMERIC {-7.000000 < @n <= 7.000000}"),
        ("@n:[5]", "NUMERIC {5.000000 <= @n <= 5.000000}"),
        ("@n==5", "NUMERIC {5.000000 <= @n <= 5.000000}"),
        ("@n != -$k", "NOT{ NUMERIC {-7.000000 <= @n <= -7.000000} }"),
        (
            "@n>=12 @n<inf",
            "INTERSECT { NUMERIC {12.000000 <= @n <= inf} NUMERIC {-inf <= @n < inf} }",
        ),
        (
            "(@n<=1 | @n>3)",
            "UNION { NUMERIC {-inf <= @n <= 1.000000} NUMERIC {3.000000 < @n <= inf} }",
        ),
        ("@g:[-122.41 37.77 5 km]", "GEO g:{-122.410000,37.770000 --> 5.000000 km}"),
        ("@g:[1,2,$r,$km]", "GEO g:{1.000000,2.000000 --> 0.500000 km}"),
        (
            "@v:[VECTOR_RANGE $r $vector]=>{$EPSILON: 1.2; $yield_distance_as: d}",
            "VECTOR {Vectors that are within 0.5 distance radius from `$vector` in vector index \
             associated with field @v, epsilon = 1.2, yields distance as `d`}",
        ),
        (
            "* => [KNN $k @v $vector EF_RUNTIME 100]",
            "VECTOR {K=7 nearest vectors to `$vector` in vector index associated with field @v, \
             EF_RUNTIME = 100, yields distance as `__v_score`}",
        ),
        (
            "(the -as)=>{$weight: 0.5}=>[knn 3 @v $vector HYBRID_POLICY ADHOC_BF]=>{$yield_distance_as: d}",
            "VECTOR {K=3 nearest vectors to `$vector` in vector index associated with field @v, \
             yields distance as `d`}",
        ),
    ];
    check(&rows);
}

#[test]
fn a_query_that_finds_nothing_says_why() {
    let rows = [
        ("", "The query is empty"),
        ("the", "nothing but stop words"),
        ("@tag:{a,b}", "write `|` between the tags"),
        ("@tag:{\" a\"}", "No tag has blanks"),
        ("@n:[5 1]", "No number lies"),
        ("foo-bar", "The `-` before `bar` leaves out"),
        ("foo -20", r"Write -\20"),
        (r"user\.1", r"`user\.1` is looked for as one word"),
        ("$id", "is looked for as one word"),
    ];
    for (query, wanted) in rows {
        let query = read(Two, query).unwrap();
        assert!(explain(&query).contains(&format!("\n# {}", query.notes[0])), "{wanted}");
        assert!(query.notes[0].contains(wanted), "{wanted}: {:?}", query.notes);
    }
    for query in ["hello -world", "@tag:{a-b}", "@n:[1 5]", "2024-05-01", "a b*"] {
        assert_eq!(read(Two, query).unwrap().notes, Vec::<String>::new(), "{query}");
    }
}

// Promise: reference/search.md#queries
#[test]
fn from_dialect_2_on_a_field_must_exist_and_have_the_type() {
    let rows = [
        ("-@stauts:{hidden}", "Unknown field at offset 1 near stauts", "no field `stauts`"),
        ("@nosuch:hello", "Unknown field at offset 0 near nosuch", "no field `nosuch`"),
        ("a @t|nosuch:hello", "Unknown field at offset 2 near nosuch", "no field `nosuch`"),
        ("@nosuch:[1 2]", "Unknown field at offset 0", "no field `nosuch`"),
        ("@nosuch:[1 2 3 km]", "Unknown field at offset 0", "no field `nosuch`"),
        ("@tag:hello", "Expected a TEXT field at offset 0 near tag", "write @tag:{value}"),
        ("@n:{5}", "Expected a TAG field at offset 0 near n", "`n` is a NUMERIC field"),
        ("~@t:[1 2]", "Expected a NUMERIC field at offset 1 near t", "write @t:word"),
        ("@n:[1 2 3 km]", "Expected a GEO field at offset 0 near n", "write @n:[1 5]"),
    ];
    for (query, fault, why) in rows {
        for dialect in [Two, Dialect::Three, Dialect::Four] {
            let error = read(dialect, query).unwrap_err();
            assert!(error.starts_with(fault) && error.contains(why), "{query}: {error}");
        }
        let notes = read(One, query).unwrap().notes;
        assert!(notes[0].contains(why), "{query}: {notes:?}");
    }
    for (query, fault) in [
        ("@nosuch!=5", "Unknown field at offset 0"),
        ("@tag>5", "Expected a NUMERIC field at offset 0"),
        ("-ismissing(@nosuch)", "Unknown field at offset 11"),
    ] {
        let error = read(Two, query).unwrap_err();
        assert!(error.starts_with(fault), "{query}: {error}");
    }
}

#[test]
fn a_command_limits_the_fields_and_the_stems() {
    let (fields, analysis, params) = (Fields::sample(), Analysis::default(), BTreeMap::new());
    let in_fields = [b"t".to_vec(), b"plain".to_vec()];
    let request = ParseOptions {
        dialect: Two,
        schema: &fields,
        analysis: &analysis,
        params: &params,
        verbatim: true,
        in_fields: Some(&in_fields),
    };
    let printed = explain(&parse(b"running @t|body:runs @body:ran", request).unwrap());
    assert_eq!(printed, "@t|plain:INTERSECT {\n  @t|plain:running\n  @t:runs\n  @NULL:ran\n}\n");
}
