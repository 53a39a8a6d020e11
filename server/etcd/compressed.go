package etcd

import (
	"bytes"
	"errors"
	"io"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	_ "google.golang.org/grpc/encoding/gzip" // etcd accepts it too
	"google.golang.org/grpc/status"
)

// inflaterMemory is the size of a gzip reader's state, rounded up.
const inflaterMemory = 64 << 10

// inflate decompresses a message that a client has sent with the encoding name. It fails if the
// message has more than limit bytes. The size is known only after reading, so inflate reads in
// steps, and asks admit for the memory of each step first. admit takes the number of message bytes,
// and the memory that they will need. That is requestCopies times as much, because a request is
// copied on its way to the log.
func inflate(name string, compressed []byte, limit int, admit admitFunc) ([]byte, error) {
	compressor := encoding.GetCompressor(name)
	if compressor == nil {
		return nil, malformed(errors.New("it is compressed, but the call names no supported encoding"))
	}
	if err := admit(0, inflaterMemory); err != nil {
		return nil, err
	}

	r, err := compressor.Decompress(bytes.NewReader(compressed))
	var message bytes.Buffer
	step := minCountedBytes
	for err == nil {
		if message.Len() > limit {
			return nil, status.Errorf(
				codes.ResourceExhausted,
				"grpc: received message after decompression larger than max %d",
				limit,
			)
		}
		if err := admit(step, requestCopies*int64(step)); err != nil {
			return nil, err
		}
		_, err = io.CopyN(&message, r, int64(step))
		// Each step doubles the message, but reads at most one byte beyond limit, which shows that
		// it is too large.
		step = min(message.Len(), limit+1-message.Len())
	}
	if !errors.Is(err, io.EOF) {
		return nil, malformed(err)
	}
	return message.Bytes(), nil
}
