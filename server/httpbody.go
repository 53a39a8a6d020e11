package server

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"

	"flotilla/internal/util/fair"
	"flotilla/raft/wire"
)

// bodyReservation is one HTTP request's share of the memory for large bodies, which gate limits for
// all requests together. Bodies up to smallBody are not counted.
type bodyReservation struct {
	gate  *fair.Gate
	bytes int64
}

// try raises the reservation to a total of n bytes without waiting, and reports whether it could. A
// small body needs no reservation, and always succeeds.
func (b *bodyReservation) try(n int64) bool {
	if n > smallBody && n > b.bytes {
		if !b.gate.TryAcquire(n - b.bytes) {
			return false
		}
		b.bytes = n
	}
	return true
}

// wait reserves n more bytes, and waits until they are free.
func (b *bodyReservation) wait(ctx context.Context, n int64) *wire.Error {
	if b.gate.Acquire(ctx, n) != nil {
		return &wire.Error{Code: wire.CodeOverloaded, Detail: "too many large HTTP bodies in flight on this node"}
	}
	b.bytes += n
	return nil
}

func (b *bodyReservation) release() {
	if b.bytes > 0 {
		b.gate.Release(b.bytes)
	}
}

// readValue reads a request's body. If that exceeds smallBody, it reserves memory for the whole
// body before it reads on, so that half-read bodies never wait for each other.
func (s *Server) readValue(r *http.Request, memory *bodyReservation) ([]byte, *wire.Error) {
	size := r.ContentLength
	// If the length is unknown or too large, reserve maxBody. The router's MaxBytesReader ends
	// every body there.
	if size < 0 || size > maxBody {
		size = maxBody
	}
	// Read one byte more than smallBody, to learn whether the body is small.
	head, err := io.ReadAll(io.LimitReader(r.Body, smallBody+1))
	if err != nil || len(head) <= smallBody {
		return head, bodyError(err)
	}
	ctx, cancel := s.requestContext(r)
	defer cancel()
	if err := memory.wait(ctx, size); err != nil {
		return nil, err
	}
	// With MinRead spare bytes, ReadFrom never has to grow the buffer.
	value := bytes.NewBuffer(append(make([]byte, 0, size+bytes.MinRead), head...))
	_, err = value.ReadFrom(r.Body)
	return value.Bytes(), bodyError(err)
}

func bodyError(err error) *wire.Error {
	var large *http.MaxBytesError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &large):
		// Return the usual error for a value that is too large.
		return checkValue(maxBody + 1)
	}
	return &wire.Error{Code: wire.CodeBadRequest, Detail: "truncated body", Cause: err}
}
