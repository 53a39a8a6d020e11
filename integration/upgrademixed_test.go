//go:build e2e && upgrade

package integration

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
)

// startOlderKeyspaceCluster starts nodes of the older program, each with an etcd port. The
// cluster's own bin stays the new program.
func startOlderKeyspaceCluster(t *testing.T, nodes int, serveFlags ...string) *testCluster {
	t.Helper()
	if help, _ := run(oldProgram(t), "--help"); !bytes.Contains(help, []byte("keyspace")) {
		t.Fatal("this test is for version 0.2 or later, but the older program has no keyspaces")
	}
	c := prepareCluster(t, nodes, serveFlags...)
	for _, n := range c.nodes {
		n.etcd, n.bin = n.Addr, *oldBinary
	}
	c.startAll(t)
	return c
}

// A keyspace in TestKeyspacesDuringUpgrade has this many large keys. Together they are more than
// one slice of history.
const largeKeys, largeValue = 3, 512 << 10

// TestKeyspacesDuringUpgrade upgrades four nodes one by one. A keyspace has three replicas, so its
// voters go through every mix of versions, and one node serves it without a replica. At each step
// the keyspaces are used at every node, under the first voter and under the last, and groups are
// deleted.
func TestKeyspacesDuringUpgrade(t *testing.T) {
	c := startOlderKeyspaceCluster(t, 4)
	spaces := []keyspace{c.keyspaceWithout(t, 1), c.keyspaceWithout(t, 4)}
	for _, k := range spaces {
		c.fillLarge(t, k)
		c.etcd(t, 1, k, "kv/put", fields{"key": []byte("first"), "value": []byte(k.name)})
		c.mustCommand(t, "group", "snapshot", strconv.FormatUint(k.group, 10))
	}

	for upgraded := 1; upgraded <= c.Size(); upgraded++ {
		c.stopAndIdentify(t, upgraded)
		c.nodes[upgraded-1].bin = c.bin
		c.startNode(t, upgraded)
		c.surveysAll(t, upgraded)
		for _, k := range spaces {
			t.Logf("%d upgraded: keyspace %s on %v", upgraded, k.name, k.voters)
			for _, leader := range []int{k.voters[0], k.voters[2]} {
				c.lead(t, k.group, leader)
				c.useAtEveryNode(t, k)
			}
			c.watchLargeRevision(t, k)
		}
		if upgraded < c.Size() {
			c.deleteInMixedCluster(t, upgraded)
		}
	}

	for _, k := range spaces {
		got := c.etcd(t, 1, k, "kv/range", fields{"key": []byte("first")}).Kvs
		if len(got) != 1 || string(got[0].Value) != k.name {
			t.Errorf("what the older version stored in %s reads %v", k.name, got)
		}
	}
}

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

// deleteInMixedCluster deletes a keyspace and a group for each pair of versions at the leader and
// at the node that is asked. An older node cannot read the entry that closes a group. It must end
// up ready and without that replica all the same.
func (c *testCluster) deleteInMixedCluster(t *testing.T, upgraded int) {
	t.Helper()
	var deleted []uint64
	for _, asked := range []int{1, c.Size()} {
		for _, place := range []int{0, 2} {
			remove := func(group uint64, leader int, args ...string) {
				t.Logf("%d upgraded: node %d is asked to %v, led by node %d", upgraded, asked, args, leader)
				c.lead(t, group, leader)
				deleted = append(deleted, group)
				_, err := run(c.bin, append(
					args, "--endpoints", c.nodes[asked-1].Peer, "--tls-dir", c.AdminCertificate(),
				)...)
				must(t, err)
			}
			k := c.newKeyspace(t, "doomed") // the name is free again each time
			c.etcd(t, k.voters[0], k, "kv/put", fields{"key": []byte("k")})
			// so that there are files to remove
			c.mustCommand(t, "group", "snapshot", strconv.FormatUint(k.group, 10))
			remove(k.group, k.voters[place], "keyspace", "delete", k.name, "--yes")

			var made struct{ ID uint64 }
			out := c.mustCommand(t, "group", "create", "--voters", "1,2,4", "-o", "json")
			if json.Unmarshal([]byte(out), &made) != nil {
				t.Fatalf("group create printed %s", out)
			}
			remove(made.ID, []int{1, 2, 4}[place], "group", "delete", strconv.FormatUint(made.ID, 10))
		}
	}

	for id := 1; id <= c.Size(); id++ {
		c.eventually(t, fmt.Sprintf("node %d is ready and rid of the deleted replicas", id), func() error {
			if n, err := c.Metric(id, "flotilla_quarantined_groups"); err != nil || n != 0 {
				return fmt.Errorf("%v replicas, %v", n, err)
			}
			for _, group := range deleted {
				for _, pattern := range []string{"keyspaces/%d.*", "snap/%d/*"} {
					left, _ := filepath.Glob(filepath.Join(c.DataDir(id), fmt.Sprintf(pattern, group)))
					if len(left) > 0 {
						return fmt.Errorf("%v is left", left)
					}
				}
			}
			_, err := c.Get(id, "/readyz")
			return err
		})
		c.surveysAll(t, id)
	}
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
		if path != "watch" {
			return message.etcdAnswer, nil
		}
		if len(message.Result.Events) > 0 {
			return message.Result, nil
		}
	}
}
