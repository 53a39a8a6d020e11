package steward

import (
	"bytes"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

func someRequests() map[string][]byte {
	a := admitRequest{Node: 7, Generation: 1 << 60, Addr: "n:7", Version: "v1"}
	c := certifyRequest{Node: 7, Secret: []byte("secret"), CSR: []byte{1, 2, 3}}
	return map[string][]byte{"admit": a.append(nil), "certify": c.append(nil)}
}

// someView is the shared state of a small cluster.
func someView(t testing.TB) catalog.View {
	t.Helper()
	c, err := catalog.Open(t.TempDir()+"/catalog.db", catalog.Options{})
	must(t, err)
	b := catalog.Birth{
		Identity: catalog.Identity{ClusterID: wire.ClusterID{1}, ClusterName: "alpha", NodeID: 1, Generation: 5},
		Settings: catalog.Settings{Groups: 1, Replication: 3},
		Topology: catalog.Topology{Version: 1, Nodes: []catalog.Node{{ID: 1, Addr: "a:1", State: catalog.NodeListed}}},
		Groups:   []catalog.Group{{ID: 0, Voters: []wire.NodeID{1}}, {ID: 1, Voters: []wire.NodeID{1}}},
		Routing:  catalog.Routing{Version: 1},
	}
	for i := range b.Routing.Shards {
		b.Routing.Shards[i] = 1
	}
	must(t, c.Bootstrap(b))
	must(t, c.Close())
	return *c.View()
}

// The messages of a join survive a round trip. Truncated ones, and those with trailing bytes, are
// refused.
func TestJoinRequestsRoundTrip(t *testing.T) {
	for name, b := range someRequests() {
		q, err := readRequest(b)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		var again []byte
		switch q := q.(type) {
		case *admitRequest:
			again = q.append(nil)
		case *certifyRequest:
			again = q.append(nil)
		}
		if !bytes.Equal(again, b) {
			t.Errorf("%s: % x became % x", name, b, again)
		}

		for i := range b {
			if _, err := readRequest(b[:i]); err == nil {
				t.Errorf("%s: %d of %d bytes were read", name, i, len(b))
			}
		}
		if _, err := readRequest(append(bytes.Clone(b), 0)); err == nil {
			t.Errorf("%s: a byte too many was read", name)
		}
	}

	want := admitReply{
		ClusterID: wire.ClusterID{1},
		Cluster:   "alpha",
		Index:     9, Term: 2, Members: wire.Membership{Index: 4, Voters: []wire.NodeID{1, 2}},
		View: someView(t),
	}
	// a joiner has its own
	want.View.Format = 0
	want.View.Born = false
	want.View.Identity = catalog.Identity{}
	got, err := readAdmitReply(want.append(nil))
	if diff := cmp.Diff(&want, got); err != nil || diff != "" {
		t.Errorf("%v %s", err, diff)
	}

	c := certifyReply{Certificate: []byte("a"), Authority: []byte("b")}
	back := &certifyReply{}
	err = codec.Unmarshal(codec.Marshal(&c, joinVersion), back, joinVersion)
	if diff := cmp.Diff(&c, back); err != nil || diff != "" {
		t.Errorf("%v %s", err, diff)
	}
}

// Joiners are unauthenticated, so any input must either parse or be refused.
func FuzzReadRequest(f *testing.F) {
	for _, b := range someRequests() {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		q, err := readRequest(in)
		if (q == nil) == (err == nil) && err == nil {
			t.Fatal("neither a request nor an error")
		}
	})
}

// A member's reply is untrusted input too.
func FuzzReadAdmitted(f *testing.F) {
	a := admitReply{ClusterID: wire.ClusterID{1}, Cluster: "alpha", Index: 9, Term: 2, View: someView(f)}
	f.Add(a.append(nil))
	f.Fuzz(func(t *testing.T, in []byte) {
		a, err := readAdmitReply(in)
		if err != nil {
			return
		}
		_, err = readAdmitReply(a.append(nil))
		must(t, err)
	})
}

func TestStoredAdmitRequests(t *testing.T) {
	for stored, keyspaces := range map[string]bool{
		"\x96\x01\x01\x07\x09\xa3n:7\xa2v1": false,
		"\x96\x01\x04\x07\x09\xa3n:7\xa2v1": true,
	} {
		want := &admitRequest{Node: 7, Generation: 9, Addr: "n:7", Version: "v1", Keyspaces: keyspaces}
		if got, err := readRequest([]byte(stored)); err != nil || !cmp.Equal(got, want) {
			t.Errorf("% x reads as %+v, %v", stored, got, err)
		}
		if got := want.append(nil); string(got) != stored {
			t.Errorf("%+v is written as % x", want, got)
		}
	}
}

func TestStoredReplies(t *testing.T) {
	a := admitReply{
		ClusterID: wire.ClusterID([]byte("0123456789abcdef")),
		Cluster:   "c",
		Index:     9, Term: 2,
		Shared: []byte("s"),
	}
	if got := codec.Marshal(
		&a, joinVersion,
	); string(got) != "\x97\x01\xc4\x100123456789abcdef\xa1c\x09\x02\x95\x00\x90\x90\x90\x90\xc4\x01s" {
		t.Errorf("admitted is written as %q", got)
	}

	if got := codec.Marshal(&replaceReply{"n:7"}, joinVersion); string(got) != "\x92\x01\xa3n:7" {
		t.Errorf("replaced is written as %q", got)
	}
	c := certifyReply{Certificate: []byte("c"), Authority: []byte("a")}
	got := codec.Marshal(&c, joinVersion)
	if string(got) != "\x93\x01\xc4\x01c\xc4\x01a" {
		t.Errorf("certified is written as %q", got)
	}

	got[1]++
	if codec.Unmarshal(got, new(certifyReply), joinVersion) == nil {
		t.Error("a reply of another version was read")
	}
}
