//! JSON texts and paths, and the definitions and queries of indexes.

use bytes::Bytes;
use quorate_kvserver::{Database, OfflineStore, Value};

use crate::damage::{Bound, Target};

const DOCUMENT: &str = r#"{"t":"Running é fast","g":["a b","c"],"n":1.5,"p":"13,52","v":[1,2],"o":{"n":[1,{"n":2}],"b":true}}"#;
const SCHEMA: &str = "i ON JSON SCHEMA $.t AS t TEXT WEIGHT 2 SORTABLE $.g AS g TAG INDEXMISSING $.n AS n NUMERIC $.p AS p GEO \
                      $.v AS v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE";

fn words(line: &[u8], separator: u8) -> Vec<Bytes> {
    line.split(|it| *it == separator).map(Bytes::copy_from_slice).collect()
}

/// Runs a command in a store with one indexed document. Returns whether it has succeeded.
fn run(command: Vec<Bytes>) -> bool {
    let mut store = OfflineStore::new(0);
    let mut run = |args| store.execute(Database::FIRST, args);
    run(words(format!("JSON.SET|k|$|{DOCUMENT}").as_bytes(), b'|'));
    // Half of the inputs meet a tree.
    if command.concat().len().is_multiple_of(2) {
        run(words(format!("JSON.ARRAPPEND|k|$.o.n|\"{}\"", "x".repeat(3000)).as_bytes(), b'|'));
    }
    run(words(format!("FT.CREATE {SCHEMA}").as_bytes(), b' '));
    let is_accepted = !matches!(run(command), Value::Error(_));
    if let Value::Bulk(text) = run(words(b"JSON.GET k", b' ')) {
        serde_json::from_slice::<serde_json::Value>(&text).expect("the document is still JSON");
    }
    is_accepted
}

/// Each input is the arguments of a command, with a zero between two. The name of the command is not fuzzed.
fn commands(
    prefix: &'static str,
    samples: &[&str],
    dictionary: &'static [&'static [u8]],
) -> Target {
    let samples = samples.iter().map(|it| it.replace('¦', "\0").into_bytes()).collect();
    // An index takes the memory of its first block of vectors at once.
    Target::new(samples, dictionary, Bound { base: 64 << 20, ..Bound::SERDE }, move |input, _| {
        let mut command = words(input, 0);
        command[0] = [prefix.as_bytes(), &command[0]].concat().into();
        run(command)
    })
}

pub(super) fn json_paths() -> Target {
    let samples = [
        r#"GET¦k¦INDENT¦ ¦$..n[?(@.n>=1 && (@.n!=$.n || !@.b))]¦.o['n',"b"]¦$.v[-1,0]¦$.g[0:2:1]"#,
        r#"SET¦k¦$.g[?(@=~"^a.*")]¦{"a":[1e3,"\u00e9\n",null],"a":-0.0}"#,
        r#"MERGE¦k¦$..o¦{"n":null,"z":{"y":1}}"#,
        "DEL¦k¦$..*",
        "ARRINSERT¦k¦$..n¦-1¦1¦[2]",
        "ARRTRIM¦k¦$..*¦1¦-1",
        "NUMPOWBY¦k¦..n¦2",
        r#"STRAPPEND¦k¦$..*¦"x""#,
        "RESP¦k¦o",
    ];
    commands(
        "JSON.",
        &samples,
        &[
            b"\0",
            b"..",
            b"[?(",
            b")]",
            b"@.",
            b"$",
            b"[*]",
            b"&&",
            b"=~",
            b"\"",
            b"\\",
            b"-9223372036854775808",
        ],
    )
}

pub(super) fn queries() -> Target {
    let samples = [
        r#"SEARCH¦i¦(run* | %fist% "running é")=>{$slop:1;$inorder:true} -@g:{a\ b|*c} ~@n:[(1 +inf]¦WITHSCORES¦SORTBY¦t"#,
        "SEARCH¦i¦(@p:[13 52 1 km] @n>=$n ismissing(@g)|w'f?s*')=>[KNN 2 @v $v AS d]¦PARAMS¦4¦v¦abcd¦n¦1¦DIALECT¦2¦RETURN¦2¦d¦$.o",
        "SEARCH¦i¦@v:[VECTOR_RANGE 2 $v]=>{$YIELD_DISTANCE_AS:d} @t|g:(fast)¦PARAMS¦2¦v¦abcd¦DIALECT¦3¦LIMIT¦0¦1",
        "AGGREGATE¦i¦*¦LOAD¦1¦t¦APPLY¦split(format('%s,x',substr(@t,-3,2)))¦AS¦s¦FILTER¦-@n^2<1e-3 && !exists(@p)||year(@n)¦GROUPBY¦1¦@s¦\
         REDUCE¦QUANTILE¦2¦@n¦0.5¦AS¦q¦APPLY¦timefmt(@q,'%Y')¦AS¦y¦SORTBY¦2¦@q¦DESC",
        "CREATE¦j¦PREFIX¦1¦k¦FILTER¦@n>1¦STOPWORDS¦1¦a¦SCHEMA¦t¦TEXT¦NOSTEM¦g¦TAG¦SEPARATOR¦;¦v¦VECTOR¦FLAT¦6¦TYPE¦INT8¦DIM¦4¦DISTANCE_METRIC¦IP",
    ];
    commands(
        "FT.",
        &samples,
        &[
            b"\0",
            b"(",
            b")",
            b"|",
            b"@t:",
            b"{",
            b"}",
            b"[",
            b"]",
            b"=>",
            b"$v",
            b"\"",
            b"\\",
            b"*",
            b"%",
            b"18446744073709551615",
        ],
    )
}
