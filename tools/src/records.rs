//! The commands that store a key from a file or from another server.

use bytes::Bytes;
use quorate_kvserver::KeyRecord;

/// The commands that store a record under the name `key`: one `SET`, or the parts of a collection, whose key must be absent.
pub fn storing<'a>(key: &'a Bytes, record: &'a KeyRecord) -> impl Iterator<Item = Vec<Bytes>> + 'a {
    let KeyRecord { object, deadline_ms, .. } = record;
    let number = |number: u64| Bytes::from(number.to_string());
    let deadline = move || deadline_ms.iter().flat_map(move |ms| ["PXAT".into(), number(*ms)]);
    let set = object.as_string().map(|text| {
        let args = ["SET".into(), key.clone(), Bytes::copy_from_slice(text)];
        args.into_iter().chain(deadline()).collect()
    });
    let has_field_deadlines = object.first_field_deadline().is_some();
    set.into_iter().chain(object.parts().map(move |(part, items)| {
        let mut args = vec!["VRESTORE".into(), key.clone(), items, "1".into(), "PART".into()];
        args.extend([part.form.into(), part.from, part.is_last.into()].map(number));
        args.extend(deadline_ms.iter().flat_map(|_| ["CALENDAR".into(), "1".into()]));
        args.extend(deadline());
        if has_field_deadlines {
            // Those of a backup may be relative, and the record counts them from 1970.
            args.extend(["SINCE".into(), "0".into()]);
        }
        args
    }))
}
