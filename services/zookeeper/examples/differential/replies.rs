//! Packets of a server as text that can be compared.

use test_support::zookeeper::Packet;

/// The data of a node, which may be none.
fn data(packet: &mut Packet) -> String {
    match packet.clone().next_int() {
        -1 => format!("none{}", packet.next_int()),
        _ => packet.next_text(),
    }
}

/// The zxids that both servers have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Zxids {
    All,
    NotOfEvents,
    None,
}

/// Describes a packet, without the fields that may differ.
pub(crate) fn normalized(
    operation: i32,
    mut packet: Packet,
    sessions: &[i64],
    zxids: Zxids,
) -> String {
    let mask = if zxids == Zxids::None {
        i64::MIN
    } else {
        0xffff_ffff
    };
    let (xid, zxid, code) = (packet.next_int(), packet.next_long(), packet.next_int());
    let zxid = zxid & mask;
    let mut out = format!("xid {xid} zxid {zxid} code {code}");
    if xid == -1 {
        let event = (packet.next_int(), packet.next_int(), packet.next_text());
        return format!(
            "event {event:?} {:?}",
            (zxids == Zxids::All).then_some(zxid)
        );
    }
    if code == 0 {
        let stat = |packet: &mut Packet| {
            let mut fields = [0; 11];
            for (at, field) in fields.iter_mut().enumerate() {
                *field = match at {
                    4..=6 | 8 | 9 => packet.next_int().into(),
                    _ => packet.next_long(),
                };
            }
            for zxid in [0, 1, 10] {
                fields[zxid] &= mask;
            }
            (fields[2], fields[3]) = (0, 0);
            let owner = sessions.iter().position(|session| *session == fields[7]);
            fields[7] = owner.map_or(-1, |at| at as i64);
            format!(" stat {fields:?}")
        };
        match operation {
            1 | 9 => out += &packet.next_text(),
            15 | 19 | 21 => {
                out += &packet.next_text();
                out += &stat(&mut packet);
            }
            3 | 5 | 7 => out += &stat(&mut packet),
            4 => {
                out += &data(&mut packet);
                out += &stat(&mut packet);
            }
            6 => {
                // The ids that `auth` stands for have no order.
                let entries = (0..packet.next_int())
                    .map(|_| (packet.next_int(), packet.next_text(), packet.next_text()));
                let mut entries: Vec<_> = entries.collect();
                entries.sort();
                out += &format!(" {entries:?}");
                out += &stat(&mut packet);
            }
            8 | 12 => {
                let mut names: Vec<String> =
                    (0..packet.next_int()).map(|_| packet.next_text()).collect();
                names.sort();
                out += &format!(" {names:?}");
                if operation == 12 {
                    out += &stat(&mut packet);
                }
            }
            14 | 22 => loop {
                let (part, is_last, code) =
                    (packet.next_int(), packet.take() != [0], packet.next_int());
                out += &format!(" | {part} {code}");
                if is_last {
                    break;
                }
                match part {
                    -1 => out += &format!(" {}", packet.next_int()),
                    1 => out += &packet.next_text(),
                    15 => {
                        out += &packet.next_text();
                        out += &stat(&mut packet);
                    }
                    4 => {
                        out += &data(&mut packet);
                        out += &stat(&mut packet);
                    }
                    8 => {
                        let mut names: Vec<String> =
                            (0..packet.next_int()).map(|_| packet.next_text()).collect();
                        names.sort();
                        out += &format!(" {names:?}");
                    }
                    5 => out += &stat(&mut packet),
                    _ => {}
                }
            },
            103 => {
                let mut paths: Vec<String> =
                    (0..packet.next_int()).map(|_| packet.next_text()).collect();
                paths.sort();
                out += &format!(" {paths:?}");
            }
            107 => {
                let ids = 0..packet.next_int();
                let ids = ids.map(|_| format!("{} {}", packet.next_text(), packet.next_text()));
                let mut ids: Vec<String> = ids.collect();
                ids.sort();
                out += &format!(" {ids:?}");
            }
            _ => {}
        }
    }
    format!("{out} rest {:?}", packet.0)
}
