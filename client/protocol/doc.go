// Package protocol defines the native client protocol: requests, replies, frames, error classes,
// status and routes.
//
// A client opens one bidirectional stream on a QUIC connection of ALPN and sends a Hello. The
// server answers with a Welcome that names the version. A frame is a big-endian length of four
// bytes and one msgpack array (FORMAT.md, "Native client protocol"). Many requests
// may be pending. Replies come in any order and carry the request's ID.
//
// No input makes a decoder panic or allocate more than twice MaxFrameBytes, and errors are typed.
// Decoded Requests and Replies alias their frame: copy what you keep. Writer batches the frames of
// many goroutines; FrameReader splits a stream into frames.
package protocol
