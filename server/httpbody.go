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

// share is one request's part of the memory for bodies.
type share struct {
	of   *fair.Gate
	held int64
}

// try reports whether a body of n bytes may be held now.
func (s *share) try(n int64) bool {
	if n > smallBody && n > s.held {
		if !s.of.TryAcquire(n - s.held) {
			return false
		}
		s.held = n
	}
	return true
}

// wait takes n bytes as soon as they are free.
func (s *share) wait(ctx context.Context, n int64) *wire.Error {
	if s.of.Acquire(ctx, n) != nil {
		return &wire.Error{Code: wire.CodeOverloaded, Detail: "too many large HTTP bodies under way on this node"}
	}
	s.held += n
	return nil
}

func (s *share) release() {
	if s.held > 0 {
		s.of.Release(s.held)
	}
}

// readValue reads a request's body. Beyond smallBody it first waits for memory for all the rest, so that half-read bodies never wait
// for each other.
func (s *Server) readValue(r *http.Request, memory *share) ([]byte, *wire.Error) {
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
	return &wire.Error{Code: wire.CodeBadRequest, Detail: "body cut short", Cause: err}
}
