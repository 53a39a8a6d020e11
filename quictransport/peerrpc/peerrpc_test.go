package peerrpc

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"
	"testing"
	"testing/synctest"

	"flotilla/raft/wire"
)

// pair returns node 1 and node 2, which echoes. The fence refuses every other request for a chunk.
func pair(t testing.TB) (caller, server *Exchange) {
	server = New(2, nil)
	server.Handle("echo", func(_ context.Context, _ wire.NodeID, request []byte) ([]byte, error) {
		return request, nil
	})
	refused := map[string]bool{} // by request, because several chunks are fetched at a time
	return New(1, func(ctx context.Context, _ wire.NodeID, request []byte) ([]byte, error) {
		server.parked.mu.Lock()
		refuse := !refused[string(request)] && len(server.parked.replies) > 0
		refused[string(request)] = refuse
		server.parked.mu.Unlock()
		if refuse {
			return nil, &wire.Error{Code: wire.CodeStaleEpoch}
		}
		reply, err := server.Serve(ctx, 1, request)
		if !IsCall(request) || len(reply) > chunkBytes {
			t.Errorf("request %.16x, reply of %d bytes", request, len(reply))
		}
		return reply, err
	}), server
}

func TestRepliesOfAnySize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caller, server := pair(t)
		data := make([]byte, MaxRequest)
		rand.Read(data)
		data[0] = ticketTag
		for _, n := range []int{0, 1, MaxInlineBytes, MaxInlineBytes + 1, chunkBytes, chunkBytes + 1, MaxRequest} {
			got, err := caller.Call(t.Context(), 2, "echo", data[:n])
			if err != nil || !bytes.Equal(got, data[:n]) || server.parked.bytes != 0 {
				t.Errorf("%d bytes: got %d, %d stay parked: %v", n, len(got), server.parked.bytes, err)
			}
		}
	})
}

func TestErrorsHaveCodes(t *testing.T) {
	caller, server := pair(t)
	server.Handle("panic", func(context.Context, wire.NodeID, []byte) ([]byte, error) { panic("bug") })
	server.Handle("plain", func(context.Context, wire.NodeID, []byte) ([]byte, error) { return nil, io.EOF })
	for service, want := range map[string]wire.Code{
		"panic":   wire.CodeUnknownOutcome,
		"plain":   wire.CodeUnknownOutcome,
		"missing": wire.CodeUnreachable,
		"":        wire.CodeBadRequest,
	} {
		for _, x := range []*Exchange{caller, server} {
			if _, err := x.Call(t.Context(), 2, service, nil); wire.CodeOf(err) != want {
				t.Errorf("%q from node %d: %v", service, x.self, err)
			}
		}
	}
}

func TestParkedReplyExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caller, server := pair(t)
		ticket, _ := server.Park(1, []byte("late"))
		synctest.Sleep(parkedTTL)
		_, err := caller.Fetch(t.Context(), 2, ticket)
		if wire.CodeOf(err) != wire.CodeUnknownOutcome || server.parked.bytes != 0 {
			t.Errorf("%d bytes stay parked: %v", server.parked.bytes, err)
		}
	})
}

func TestUnreadReplyIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caller, server := pair(t)
		if caller.Unread(2, []byte("no ticket")) != nil {
			t.Error("a plain reply needs a release")
		}
		ticket, _ := server.Park(1, make([]byte, 3*chunkBytes))
		caller.Unread(2, ticket)(t.Context())
		if server.parked.bytes != 0 {
			t.Errorf("%d bytes stay parked", server.parked.bytes)
		}
	})
}

const storedCall = "\x93\xcf\x7f\xff\xff\xff\xff\xff\xff\xff\x02\xc4\x0a\x92\xa4echo\xc4\x02hi"

func TestStoredCall(t *testing.T) {
	_, server := pair(t)
	reply, err := server.Serve(t.Context(), 1, []byte(storedCall))
	if err != nil || string(reply) != "\xc0hi" {
		t.Errorf("%q, %v", reply, err)
	}
}

func FuzzServe(f *testing.F) {
	f.Add([]byte(storedCall))
	f.Add(encode(chunkService, appendPair(nil, 1, 1)))
	f.Add(appendPair([]byte{ticketTag}, 1, 1<<30))
	f.Fuzz(func(t *testing.T, b []byte) {
		caller, server := pair(t)
		if reply, _ := caller.Fetch(t.Context(), 2, b); len(reply) > 0 {
			t.Error("fetched what was never parked")
		}
		if _, err := server.Serve(t.Context(), 1, b); err != nil && wire.CodeOf(err) == 0 {
			t.Errorf("no code: %v", err)
		}
	})
}
