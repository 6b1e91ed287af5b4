//! Gives a certificate the exact names of a CA. rcgen keeps only one value of each attribute, and may choose other string types.

use base64::{Engine, prelude::BASE64_STANDARD};
use rcgen::{Error, SigningKey};

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        ..0x80 => [&[tag, content.len() as u8], content].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8], digits, content].concat(),
    }
}

/// The elements of a DER sequence, each with its tag and length.
fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let head_and_length = |bytes: &[u8]| match usize::from(*bytes.get(1)?) {
        short @ ..0x80 => Some((2, short)),
        long => Some((
            long - 0x7e,
            bytes.get(2..long - 0x7e)?.iter().fold(0, |sum, it| sum << 8 | usize::from(*it)),
        )),
    };
    let (mut rest, mut all) = (sequence.get(head_and_length(sequence)?.0..)?, vec![]);
    while !rest.is_empty() {
        let (head, length) = head_and_length(rest)?;
        let (first, later) = rest.split_at_checked(head + length)?;
        all.push(first);
        rest = later;
    }
    Some(all)
}

/// Replaces the names in a certificate that rcgen has made, and signs it again.
pub(crate) fn renamed(
    certificate: &[u8],
    (issuer, subject): (Option<&[u8]>, Option<&[u8]>),
    key: &impl SigningKey,
) -> Result<String, Error> {
    let parts = elements(certificate).ok_or(Error::CouldNotParseCertificate)?;
    let [signed, algorithm, _] = parts[..] else { return Err(Error::CouldNotParseCertificate) };
    let mut fields =
        elements(signed).filter(|it| it.len() > 5).ok_or(Error::CouldNotParseCertificate)?;
    (fields[3], fields[5]) = (issuer.unwrap_or(fields[3]), subject.unwrap_or(fields[5]));
    let signed = element(SEQUENCE, &fields.concat());
    let signature = element(BIT_STRING, &[&[0], &key.sign(&signed)?[..]].concat());
    Ok(pem(&element(SEQUENCE, &[&signed[..], algorithm, &signature].concat())))
}

pub(crate) fn pem(certificate: &[u8]) -> String {
    let lines = Vec::from_iter(certificate.chunks(48).map(|line| BASE64_STANDARD.encode(line)));
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}
