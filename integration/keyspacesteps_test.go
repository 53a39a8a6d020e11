//go:build e2e && (upgrade || manual)

package integration

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"testing"
)

// This file has the steps by which a test uses keyspaces in a cluster of differing programs.

// fillLarge gives a keyspace this many large keys. Together they are more than
// one slice of history.
const largeKeys, largeValue = 3, 512 << 10

type keyspace struct {
	name   string
	group  uint64
	voters []int // sorted
}

// newKeyspace creates a keyspace and waits until node 1 knows its voters.
func (c *testCluster) newKeyspace(t *testing.T, name string) keyspace {
	t.Helper()
	var made struct{ Group uint64 }
	out := c.mustCommand(t, "keyspace", "create", name, "-o", "json")
	if json.Unmarshal([]byte(out), &made) != nil || made.Group == 0 {
		t.Fatalf("keyspace create printed %s", out)
	}

	k := keyspace{name: name, group: made.Group}
	c.eventually(t, "the voters of "+name, func() error {
		st, err := c.Status(1)
		for _, g := range st.Groups {
			if g.ID == k.group && len(g.Voters) == 3 {
				k.voters = slices.Sorted(slices.Values(g.Voters))
				return nil
			}
		}
		return fmt.Errorf("not listed: %v", err)
	})
	return k
}

// keyspaceWithout creates keyspaces until one has no replica on node id. Placement evens out the
// nodes, so a few are enough.
func (c *testCluster) keyspaceWithout(t *testing.T, id int) keyspace {
	t.Helper()
	for i := range 4 * c.Size() {
		if k := c.newKeyspace(t, fmt.Sprintf("without-%d-%d", id, i)); !slices.Contains(k.voters, id) {
			return k
		}
	}
	t.Fatalf("every keyspace has a replica on node %d", id)
	return keyspace{}
}

func (c *testCluster) mustCommand(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.Command(args...)
	must(t, err)
	return out
}

func (c *testCluster) lead(t *testing.T, group uint64, id int) {
	t.Helper()
	c.eventually(t, "hand over", func() error {
		_, err := c.Command("group", "transfer", strconv.FormatUint(group, 10), strconv.Itoa(id))
		return err
	})
}

func (c *testCluster) fillLarge(t *testing.T, k keyspace) {
	t.Helper()
	for i := range largeKeys {
		c.etcd(t, i+1, k, "kv/put", fields{
			"key":   fmt.Append(nil, "large/", i),
			"value": bytes.Repeat([]byte("v"), largeValue),
		})
	}
}

// useAtEveryNode puts a key and sees it in a watch, and reads the large keys in both ways.
func (c *testCluster) useAtEveryNode(t *testing.T, k keyspace) {
	t.Helper()
	for id := 1; id <= c.Size(); id++ {
		key := fmt.Append(nil, "small/", id)
		put := c.etcd(t, id, k, "kv/put", fields{"key": key})
		events := c.etcd(t, id, k, "watch", fields{
			"create_request": fields{"key": key, "start_revision": put.Header.Revision},
		}).Events
		if len(events) != 1 || !bytes.Equal(events[0].Kv.Key, key) {
			t.Fatalf("node %d, %s: the watch of a put has %v", id, k.name, events)
		}

		for _, serializable := range []bool{false, true} {
			got := c.etcd(t, id, k, "kv/range", fields{
				"key":          []byte("large/"),
				"range_end":    []byte("large0"),
				"serializable": serializable,
			}).Kvs
			// A serializable read may come from a replica that has not applied the last puts.
			if !serializable && len(got) != largeKeys ||
				slices.ContainsFunc(got, func(r record) bool { return len(r.Value) != largeValue }) {
				t.Fatalf("node %d, %s: a range has %d keys, or a value of the wrong size", id, k.name, len(got))
			}
		}
	}
}

// watchLargeRevision deletes the large keys at once, watches that with previous values at every
// node, and puts them back.
func (c *testCluster) watchLargeRevision(t *testing.T, k keyspace) {
	t.Helper()
	span := fields{"key": []byte("large/"), "range_end": []byte("large0")}
	span["start_revision"], span["prev_kv"] = c.etcd(t, 1, k, "kv/deleterange", span).Header.Revision, true
	for id := 1; id <= c.Size(); id++ {
		events := c.etcd(t, id, k, "watch", fields{"create_request": span}).Events
		if len(events) != largeKeys ||
			slices.ContainsFunc(events, func(e event) bool { return len(e.Prev.Value) != largeValue }) {
			t.Fatalf("node %d, %s: the watch of a large revision has %d events, or lacks a previous value",
				id, k.name, len(events))
		}
	}
	c.fillLarge(t, k)
}

// These are the parts of etcd's messages that the test uses, as the JSON gateway has them.
type (
	fields = map[string]any
	record struct {
		Key, Value []byte
		Revision   uint64 `json:"mod_revision,string"`
		Lease      int64  `json:"lease,string"`
	}
	event struct {
		Kv   record
		Prev record `json:"prev_kv"`
	}
	etcdAnswer struct {
		Header   struct{ Revision string }
		Kvs      []record
		Events   []event
		Canceled bool
		Token    string
		Hash     uint32
		TTL      int64 `json:",string"`
	}
)

// etcd sends one request to the JSON gateway of node id. For a watch, the answer is the first
// response with events.
func (c *testCluster) etcd(t *testing.T, id int, k keyspace, path string, request fields) etcdAnswer {
	t.Helper()
	answer, err := callEtcd(t.Context(), c.nodes[id-1].etcd, k.name, "", path, request)
	if err != nil {
		t.Fatalf("node %d, %s, %s: %v", id, k.name, path, err)
	}
	return answer
}

// callEtcd is testCluster.etcd for any goroutine, with the token of a login if there is one.
func callEtcd(ctx context.Context, addr, keyspace, token, path string, request fields) (etcdAnswer, error) {
	body, _ := json.Marshal(request) // only strings, bytes, numbers and flags
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/v3/"+path, bytes.NewReader(body))
	if err != nil {
		return etcdAnswer{}, err
	}

	r.Host, r.Close = keyspace+".localhost", true
	if token != "" {
		r.Header.Set("Authorization", token)
	}

	response, err := (&http.Client{Timeout: waitTimeout, Transport: &http.Transport{}}).Do(r)
	if err != nil {
		return etcdAnswer{}, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		said, _ := io.ReadAll(response.Body)
		return etcdAnswer{}, fmt.Errorf("%s: %s", response.Status, said)
	}

	for decoder := json.NewDecoder(response.Body); ; {
		var message struct {
			etcdAnswer
			Result etcdAnswer
		}
		if err := decoder.Decode(&message); err != nil || message.Result.Canceled {
			return etcdAnswer{}, fmt.Errorf("canceled, or %v", err)
		}
		if path == "lease/keepalive" { // a stream, like a watch
			return message.Result, nil
		}
		if path != "watch" {
			return message.etcdAnswer, nil
		}
		if len(message.Result.Events) > 0 {
			return message.Result, nil
		}
	}
}
