package server

import (
	"strings"
	"testing"

	"flotilla/kv"
	"flotilla/raft/wire"
)

func TestHTTPConditions(t *testing.T) {
	w := newHTTPNode(t, Config{})
	tag := ""
	for _, c := range []struct {
		request, header, value string
		status                 int
	}{
		{"PUT a", "If-Match", "*", 412},
		{"PUT a", "If-Match", `"0"`, 412},
		{"PUT a", "If-None-Match", "*", 201},
		{"PUT a", "If-None-Match", "*", 412},
		{"PUT a", "If-None-Match", "W/TAG", 412},
		{"PUT a", "If-None-Match", `"99"`, 200},
		{"PUT a", "If-Match", "2", 200},
		{"PUT a", "If-Match", "TAG", 200},
		{"PUT a", "If-Match", `"99", "a,b", TAG`, 200},
		{"PUT a", "If-Match", "*", 200},
		{"PUT a?expect_revision=99", "If-Match", "TAG", 412},
		{"PUT a", "If-Match", "W/TAG", 412},
		{"PUT a", "If-Match", `"*"`, 412},
		{"PUT a", "If-Match", "", 400},
		{"PUT a", "If-None-Match", `"7`, 400},
		{"PUT a", "If-Unmodified-Since", "Sat, 01 Jan 2000 00:00:00 GMT", 200},
		{"PUT a", "Range", "bytes=0-", 200},
		{"PUT a", "Content-Range", "bytes 0-0/9", 400},
		{"PUT a", "Content-Encoding", "gzip", 415},
		{"PUT a", "Content-Encoding", "identity", 200},
		{"GET a", "If-None-Match", "TAG", 304},
		{"GET a", "If-None-Match", "0a1b", 200},
		{"GET a", "If-Match", `"99"`, 412},
		{"DELETE a", "If-Match", `"99"`, 412},
		{"DELETE a", "If-Match", "TAG", 200},
	} {
		method, path, _ := strings.Cut(c.request, " ")
		status, body, _ := w.do(t, method, kvPrefix+path, "x", c.header, strings.ReplaceAll(c.value, "TAG", tag))
		_, _, after := w.do(t, "HEAD", kvPrefix+"a", "")
		written := after.Get("ETag") != tag
		if status != c.status || written != (status < 300 && method != "GET") {
			t.Errorf("%v: %d %s, written: %v", c, status, body, written)
		}
		tag = after.Get("ETag")
	}
}

// Another writer comes between the read that a condition needs and the write.
func TestHTTPConditionHoldsAtTheWrite(t *testing.T) {
	for op, want := range map[kv.Op]int{kv.OpPut: 200, kv.OpDelete: 412} {
		w := newHTTPNode(t, Config{})
		w.b.fault = func(_ wire.NodeID, g wire.GroupID) fault {
			if w.b.proposals.Load() == 2 {
				_, _ = w.Propose(t.Context(), g, kv.AppendCommand(nil, &kv.Command{Op: op, Key: []byte("a")}))
			}
			return faultNone
		}
		w.do(t, "PUT", kvPrefix+"a", "x")
		if status, body, _ := w.do(t, "PUT", kvPrefix+"a", "y", "If-Match", "*"); status != want {
			t.Errorf("after operation %v: %d %s", op, status, body)
		}
	}
}

func TestHTTPMethods(t *testing.T) {
	w := newHTTPNode(t, Config{Token: []byte("secret")})
	w.refusal.Store(&wire.Error{Code: wire.CodeNoLeader})
	for request, want := range map[string]int{
		"OPTIONS /": 200, "OPTIONS /livez": 200, "OPTIONS /readyz": 503, "HEAD /readyz": 503, "OPTIONS /v1/kv/a": 200,
		"POST /v1/kv/a": 405, "POST /v1/status": 405, "DELETE /v1/keys": 405, "POST /nothing": 404, "GET /v1/keys": 503,
	} {
		method, path, _ := strings.Cut(request, " ")
		status, body, h := w.do(t, method, path, "", "Authorization", "bearer  secret")
		if status != want || want == 405 && h.Get("Allow") == "" {
			t.Errorf("%s: %d %s", request, status, body)
		}
	}
}
