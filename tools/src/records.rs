//! The commands that store a key from a file or from another server.

use bytes::Bytes;
use quorate_kvserver::{CollectionPart, KeyRecord};

/// The commands that store a record under the name `key`: one `SET`, or the parts of a collection, whose key must be absent.
pub fn storing<'a>(key: &'a Bytes, record: &'a KeyRecord) -> impl Iterator<Item = Vec<Bytes>> + 'a {
    let KeyRecord { object, deadline_ms, .. } = record;
    let deadline = move || deadline_ms.iter().flat_map(move |ms| ["PXAT".into(), number(*ms)]);
    let set = object.as_string().map(|text| {
        let args = ["SET".into(), key.clone(), Bytes::copy_from_slice(text)];
        args.into_iter().chain(deadline()).collect()
    });
    // Those of a backup may be relative, and the record counts them from 1970.
    let since_ms = object.first_field_deadline().map(|_| 0);
    set.into_iter()
        .chain(object.parts().map(move |part| storing_part(key, part, *deadline_ms, since_ms)))
}

/// The command that stores one part of a collection. The deadlines of its fields count from the Unix time `since_ms`.
pub fn storing_part(
    key: &Bytes,
    (part, items): (CollectionPart, Bytes),
    deadline_ms: Option<u64>,
    since_ms: Option<i64>,
) -> Vec<Bytes> {
    let mut args = vec!["VRESTORE".into(), key.clone(), items, "1".into(), "PART".into()];
    args.extend([part.form.into(), part.from, part.is_last.into()].map(number));
    args.extend(
        deadline_ms
            .iter()
            .flat_map(|ms| ["CALENDAR".into(), "1".into(), "PXAT".into(), number(*ms)]),
    );
    args.extend(since_ms.iter().flat_map(|ms| ["SINCE".into(), ms.to_string().into()]));
    args
}

fn number(number: u64) -> Bytes {
    number.to_string().into()
}
