//! The requests and signatures are the examples in the API reference of Amazon S3, "Authenticating Requests".

#![allow(clippy::unwrap_used, reason = "tests")]

use bytes::Bytes;
use holdfast_s3_engine::{Code, Result};
use holdfast_s3_signature::{ChunkDecoder, Claim, Signer, Trailer, split_query};
use holdfast_service_signature::{Head, Secret};
use proptest::prelude::*;

const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const CREDENTIAL: &str = "AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request";
const NOW: u64 = 1_369_353_600_000;
const HOST: (&str, &str) = ("host", "examplebucket.s3.amazonaws.com");
const DATE: (&str, &str) = ("x-amz-date", "20130524T000000Z");

fn verify(method: &str, target: &str, headers: &[(&str, &str)], now: u64) -> Result<Option<Signer>> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (query, headers) =
        (split_query(query)?, headers.iter().map(|(name, value)| (*name, value.as_bytes())).collect());
    let head = Head { method, path, query: &query, headers };
    Claim::of(&head, now)?.map(|claim| claim.payload().and(claim.verify(&head, &Secret::new(SECRET)))).transpose()
}

fn authorization(headers: &[(&str, &str)], signature: &str) -> String {
    let names: Vec<_> = headers.iter().map(|(name, _)| *name).collect();
    format!("AWS4-HMAC-SHA256 Credential={CREDENTIAL},SignedHeaders={},Signature={signature}", names.join(";"))
}

fn presigned() -> String {
    format!(
        "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={}&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
         &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404",
        CREDENTIAL.replace('/', "%2F"),
        DATE.1
    )
}

#[test]
fn one_secret_verifies_the_requests_of_different_days() {
    let secret = Secret::new(SECRET);
    for now in [NOW, NOW + 86_400_000, NOW] {
        let unsigned = Head { method: "GET", path: "/a", query: &[], headers: vec![(HOST.0, HOST.1.as_bytes())] };
        let query = split_query(&Claim::presign(&unsigned, ("ID", SECRET), now, 60)).unwrap();
        let head = Head { query: &query, ..unsigned };
        assert_eq!(code(Claim::of(&head, now).unwrap().unwrap().verify(&head, &secret)), None);
    }
}

fn code<T>(result: Result<T>) -> Option<Code> {
    result.err().map(|error| error.code)
}

fn signer_of_chunks() -> Option<Signer> {
    let headers = [
        ("content-encoding", "aws-chunked"),
        ("host", "s3.amazonaws.com"),
        ("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"),
        DATE,
        ("x-amz-decoded-content-length", "66560"),
        ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
        ("x-amz-trailer", "x-amz-checksum-crc32c"),
    ];
    let authorization = authorization(&headers, "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e");
    verify("PUT", "/examplebucket/chunkObject.txt", &[&headers[..], &[("authorization", &authorization)]].concat(), NOW)
        .unwrap()
}

fn signed_chunks() -> Vec<u8> {
    let lines = [
        "10000;chunk-signature=b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        &"a".repeat(0x10000),
        "400;chunk-signature=1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        &"a".repeat(0x400),
        "0;chunk-signature=2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
        "x-amz-checksum-crc32c:sOO8/Q==",
        "x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435",
        "\r\n",
    ];
    lines.join("\r\n").into()
}

fn decode(signer: Option<Signer>, body: &[u8], frame_bytes: usize) -> Result<(Vec<u8>, Trailer)> {
    let (mut decoder, mut data) = (ChunkDecoder::new(signer), Vec::new());
    for mut frame in body.chunks(frame_bytes).map(Bytes::copy_from_slice) {
        while let Some(bytes) = decoder.decode(&mut frame)? {
            data.extend_from_slice(&bytes);
        }
    }
    Ok((data, decoder.finish()?))
}

#[test]
fn a_signature_in_the_header_holds_only_for_its_request_and_its_time() {
    let empty = ("x-amz-content-sha256", "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855");
    let signed = [HOST, ("range", "bytes=0-9"), empty, DATE];
    let authorization = authorization(&signed, "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41");
    let headers = [&signed[..], &[("authorization", &authorization)]].concat();
    assert!(verify("GET", "/test.txt", &headers, NOW).unwrap().is_some());
    for (method, target) in [("PUT", "/test.txt"), ("GET", "//test.txt"), ("GET", "/test.txt?acl")] {
        assert_eq!(code(verify(method, target, &headers, NOW)), Some(Code::SignatureDoesNotMatch));
    }
    assert_eq!(code(verify("GET", "/test.txt", &headers, NOW + 901_000)), Some(Code::RequestTimeTooSkewed));
}

#[test]
fn a_presigned_url_expires_and_takes_no_further_header_or_parameter() {
    assert!(verify("GET", &presigned(), &[HOST], NOW + 86_399_000).unwrap().is_some());
    assert_eq!(code(verify("GET", &presigned(), &[HOST], NOW + 86_400_000)), Some(Code::AccessDenied));
    for name in ["x-amz-copy-source", "x-amz-acl", "x-amz-meta-a", "x-amz-bypass-governance-retention"] {
        assert_eq!(code(verify("GET", &presigned(), &[HOST, (name, "a/b")], NOW)), Some(Code::AccessDenied));
        assert_eq!(
            code(verify("GET", &format!("{}&{name}=a", presigned()), &[HOST], NOW)),
            Some(Code::SignatureDoesNotMatch)
        );
    }
}

#[test]
fn signed_chunks_give_their_data_and_their_trailer_however_they_arrive() {
    let trailer = vec![("x-amz-checksum-crc32c".to_owned(), "sOO8/Q==".to_owned())];
    for frame_bytes in [1, 83, usize::MAX] {
        assert_eq!(decode(signer_of_chunks(), &signed_chunks(), frame_bytes), Ok((vec![b'a'; 66560], trailer.clone())));
    }
}

#[test]
fn the_data_of_a_long_chunk_is_passed_on_as_it_arrives() {
    let mut frame = Bytes::from("40000000\r\nabc");
    assert_eq!(ChunkDecoder::new(None).decode(&mut frame), Ok(Some("abc".into())));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn changed_or_cut_chunks_never_give_other_data(at in prop_oneof![0..100_usize, 65600..65740_usize, 66730..66940_usize], byte: u8, is_cut: bool) {
        let mut body = signed_chunks();
        if is_cut { body.truncate(at) } else { body[at] = byte }
        if let Ok((data, trailer)) = decode(signer_of_chunks(), &body, 5000) {
            prop_assert!(data == [b'a'; 66560] && trailer.iter().all(|(_, value)| value == "sOO8/Q=="));
        }
    }

    #[test]
    fn no_body_causes_a_panic(body in "(0|1|f{1,17}|;chunk-signature=|\r|\n|\r\n|:|€|a{500}){0,12}", frame_bytes in 1..9_usize) {
        let _ = decode(None, body.as_bytes(), frame_bytes);
    }

    #[test]
    fn no_change_of_a_url_gives_access_to_another_object(at in 0..260_usize, removed in 0..9_usize, added in "(%|%ff|/|&|=|\\+|-|€|9{1,20}){0,3}") {
        let mut target = presigned();
        target.replace_range(at.min(target.len())..(at + removed).min(target.len()), &added);
        if let Ok(Some(_)) = verify("GET", &target, &[HOST], NOW) {
            prop_assert_eq!(split_query(&target), split_query(&presigned()));
        }
    }

    #[test]
    fn no_authorization_is_accepted_without_the_secret(
        fields in "(,| |/|;|=|€|Credential=|SignedHeaders=|Signature=|a/20130524/r/s3/aws4_request|host;x-amz-date|00){0,12}",
        date in "20130524T000000Z|[0-9TZ+€-]{0,18}",
    ) {
        let authorization = format!("AWS4-HMAC-SHA256{fields}");
        let headers = [HOST, ("authorization", &authorization), (DATE.0, &date), ("x-amz-content-sha256", "UNSIGNED-PAYLOAD")];
        prop_assert!(verify("GET", "/", &headers, NOW).is_err());
    }
}
