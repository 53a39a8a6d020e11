package server

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"

	"flotilla/internal/tenant/fair"
	"flotilla/raft/wire"
)

// bodyReservation is one request's part of the memory for bodies.
type bodyReservation struct {
	gate  *fair.Gate
	bytes int64
}

// try reports whether a body of n bytes may be held now.
func (s *bodyReservation) try(n int64) bool {
	if n > smallBody && n > s.bytes {
		if !s.gate.TryAcquire(n - s.bytes) {
			return false
		}
		s.bytes = n
	}
	return true
}

// wait takes n bytes as soon as they are free.
func (s *bodyReservation) wait(ctx context.Context, n int64) *wire.Error {
	if s.gate.Acquire(ctx, n) != nil {
		return &wire.Error{Code: wire.CodeOverloaded, Detail: "too many large HTTP bodies in flight on this node"}
	}
	s.bytes += n
	return nil
}

func (s *bodyReservation) release() {
	if s.bytes > 0 {
		s.gate.Release(s.bytes)
	}
}

// readValue reads a request's body. Beyond smallBody it first waits for memory for all the rest, so
// that half-read bodies never wait for each other.
func (s *Server) readValue(r *http.Request, memory *bodyReservation) ([]byte, *wire.Error) {
	size := r.ContentLength
	if size < 0 || size > maxBody { // MaxBytesReader ends it there
		size = maxBody
	}
	head, err := io.ReadAll(io.LimitReader(r.Body, smallBody+1))
	if err != nil || len(head) <= smallBody {
		return head, bodyError(err)
	}
	ctx, cancel := s.requestContext(r)
	defer cancel()
	if err := memory.wait(ctx, size); err != nil {
		return nil, err
	}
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
		return checkValue(maxBody + 1)
	}
	return &wire.Error{Code: wire.CodeBadRequest, Detail: "truncated body", Cause: err}
}
