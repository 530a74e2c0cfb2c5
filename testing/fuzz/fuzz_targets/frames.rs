//! Everything that a peer can send: handshakes, frames and the messages inside them.

#![no_main]

use bytes::{Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use quorate_replica::wire;
use quorate_transport::{Frame, FrameReader, HandshakeResponse, Hello, Inquiry, InquiryReply};

fuzz_target!(|data: &[u8]| {
    let _ = Hello::decode(data);
    let _ = HandshakeResponse::decode(data);
    let _ = Inquiry::decode(data);
    let _ = InquiryReply::decode(data);
    let [kind, read_len, body @ ..] = data else { return };
    let read_len = usize::from(*read_len) + 1;
    read_frames(body, read_len);

    // Random bytes fail the checksum, so also treat the input as the body of a valid frame.
    let frame = Frame { kind: *kind, body: Bytes::copy_from_slice(body) };
    let mut stream = BytesMut::new();
    frame.encode(&mut stream);
    frame.encode(&mut stream);
    assert_eq!(read_frames(&stream, read_len), [frame.clone(), frame.clone()]);

    if let Ok(message) = wire::decode(frame.kind, frame.body) {
        let (kind, body) = wire::encode(&message);
        assert_eq!(wire::decode(kind, body).expect("an encoded message decodes"), message);
    }
});

/// Returns the frames before the first error, reading `read_len` bytes at a time.
fn read_frames(stream: &[u8], read_len: usize) -> Vec<Frame> {
    let mut reader = FrameReader::new(1 << 20, 256);
    let mut frames = Vec::new();
    for read in stream.chunks(read_len) {
        reader.space().extend_from_slice(read);
        loop {
            match reader.next_frame() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(_) => return frames,
            }
        }
    }
    frames
}
