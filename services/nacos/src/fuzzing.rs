//! The fuzz target for client input. It reads arbitrary bytes as a form, a beat, the list of a
//! listener, an archive, a content in the editor, or a message of gRPC.
//!
//! Checked: nothing panics, what was accepted has one meaning wherever it is read again, and the
//! state stays consistent. `fuzz/run nacos` makes the inputs, and a test replays those of
//! `fuzz/corpus/nacos`.

use crate::api::{config, naming};
use crate::app::cost;
use crate::console;
use crate::grpc;
use crate::http::parameters;

/// Panics if something does not hold. The first byte says what the others are.
pub fn check(data: &[u8]) {
    let Some((kind, data)) = data.split_first() else {
        return;
    };
    assert!(cost::json_bytes(data) <= 2 * data.len() + cost::tree_bytes(data));
    match kind {
        b'a' => config::fuzzing::archive(data),
        b'b' => naming::fuzzing::beat(&String::from_utf8_lossy(data)),
        b'g' => grpc::fuzzing::frames(data),
        b'j' => grpc::fuzzing::message(&String::from_utf8_lossy(data)),
        b's' => console::fuzzing::syntax(&String::from_utf8_lossy(data)),
        b'l' => config::fuzzing::listener(&String::from_utf8_lossy(data)),
        _ => {
            let Some(parameters) = parameters::fuzzing::form(data) else {
                return;
            };
            config::fuzzing::names(&parameters);
            naming::fuzzing::names(&parameters);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;
    use test_support::replay::replay;

    /// Returns the fuzzer's seeds: examples of client input.
    fn seeds() -> Vec<Vec<u8>> {
        let text = |kind: char, text: &str| format!("{kind}{text}").into_bytes();
        let archive = |is_v2| [b"a".to_vec(), config::fuzzing::packed(is_v2)].concat();
        let mut seeds = vec![
            text(
                'f',
                "dataId=a.yaml&group=g&tenant=public&tag=t&config_tags=x%2Cy&type=yaml&desc=%C3%A4+b&content=1",
            ),
            text(
                'f',
                "serviceName=g%40%40orders&namespaceId=t&clusterName=c&ip=127.0.0.1&port=80&pageNo=2&pageSize=3&metadata=a%3D1%2Cb%3D2",
            ),
            text(
                'f',
                "serviceName=a&groupName=g&port=x&port=1&metadata=%7B%22a%22%3A%7B%22b%22%3Anull%7D%7D",
            ),
            text(
                'b',
                r#"{"ip":"127.0.0.1","port":80,"serviceName":"g@@a","cluster":"c","weight":1.5,"metadata":{"a":"1"},"scheduled":false}"#,
            ),
            text(
                'b',
                r#"{"ip":"h","port":"80","weight":1e999,"ephemeral":false}"#,
            ),
            text(
                'l',
                "a\u{2}g\u{2}\u{2}t\u{1}b\u{2}g\u{2}c4ca4238a0b923820dcc509a6f75849b\u{1}",
            ),
            text('l', "a%02g%02%02public%01b&c%02g%02%01"),
            text(
                's',
                "# ä\na: &x {b: 'c'}\nd=\\u00e4\n<e f=\"g\"><!-- h -->\t[1]",
            ),
            archive(false),
            archive(true),
        ];
        seeds.extend(MESSAGES.iter().map(|message| text('j', message)));
        let frames = MESSAGES[..3]
            .iter()
            .flat_map(|it| grpc::fuzzing::framed(it));
        seeds.push(std::iter::once(b'g').chain(frames).collect());
        seeds.push(text(
            's',
            "<!DOCTYPE a [<!ENTITY % p 'b'><!ENTITY e \"%p;\">]><a xmlns:n='&e;' n:c=''>&e;</a>",
        ));
        seeds.push(text('f', "dataId=**a***b*&group=cab"));
        seeds
    }

    const MESSAGES: &[&str] = &[
        r#"ConnectionSetupRequest {"clientVersion":"v3","labels":{"module":"naming","taskId":0},"abilityTable":{}}"#,
        r#"NotifySubscriberResponse {"requestId":"7","resultCode":200}"#,
        r#"InstanceRequest {"namespace":"","serviceName":"a","groupName":"g","type":"registerInstance","instance":{"ip":"127.0.0.1","port":80,"weight":1.5,"enabled":true,"metadata":{"a":1,"b":null}}}"#,
        r#"BatchInstanceRequest {"serviceName":"a","type":"batchRegisterInstance","instances":[{"ip":"h","port":1,"instanceId":"i"},{"ip":"h","port":2,"clusterName":"c","enabled":false}]}"#,
        r#"PersistentInstanceRequest {"serviceName":"a","type":"deregisterInstance","instance":{"ip":"h","ephemeral":false}}"#,
        r#"SubscribeServiceRequest {"serviceName":"a","subscribe":true,"clusters":"c,d"}"#,
        r#"ServiceQueryRequest {"serviceName":"a","cluster":"c","healthyOnly":true}"#,
        r#"ServiceListRequest {"groupName":"g","pageNo":2,"pageSize":2147483647}"#,
        r#"ConfigQueryRequest {"dataId":"a","group":"g","tenant":"public","tag":null}"#,
        r#"ConfigRemoveRequest {"dataId":"a","group":"g","tag":"t"}"#,
        r#"ConfigPublishRequest {"dataId":"a","group":"g","content":"1","casMd5":"0","additionMap":{"type":"yaml","betaIps":"h","encryptedDataKey":"k"}}"#,
        r#"ConfigBatchListenRequest {"listen":true,"configListenContexts":[{"dataId":"a","group":"g","md5":""}]}"#,
        r#"ConfigFuzzyWatchRequest {"groupKeyPattern":"public>>g>>a*","watchType":"WATCH","receivedGroupKeys":["a+g+public"]}"#,
        r#"NamingFuzzyWatchRequest {"groupKeyPattern":"t>>*>>*a*","watchType":"WATCH","receivedGroupKeys":["t@@g@@a"]}"#,
        r#"LockOperationRequest {"lockOperationEnum":"ACQUIRE","lockInstance":{"key":"k","expiredTime":-1}}"#,
    ];

    #[test]
    fn all_corpus_inputs_pass() {
        replay("nacos", &seeds(), check);
    }

    const PARTS: &[&str] = &[
        "", "&", "=", "%", "%02", "%01", "\u{2}", "\u{1}", "\"", "{", ",", "@@", "ä",
    ];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]
        #[test]
        fn no_change_of_a_request_breaks_anything(
            mut input in select(seeds()),
            edits in vec((any::<Index>(), 0_usize..4, select(PARTS)), 1..5),
        ) {
            for (from, length, part) in edits {
                let from = from.index(input.len()).max(1).min(input.len());
                let to = input.len().min(from + length);
                input.splice(from..to, part.bytes());
            }
            check(&input);
        }
    }
}
