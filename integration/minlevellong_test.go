//go:build e2e && upgrade && long

package integration

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"flotilla/internal/format/level"
)

// earlierProgram returns the program of a release that the given variable names.
func earlierProgram(t *testing.T, variable string) string {
	t.Helper()
	bin := os.Getenv(variable)
	if bin == "" {
		t.Fatalf("this test needs %s: run scripts/upgrade.sh --all", variable)
	}
	return bin
}

// restartWith kills all nodes, and starts the given ones with the program bin, which also runs the
// commands from then on. It does not wait for them.
func (c *minLevelCluster) restartWith(t *testing.T, bin string, ids ...int) {
	t.Helper()
	c.Kill()
	c.bin = bin
	for _, id := range ids {
		c.nodes[id-1].bin = bin
		must(t, c.Start(id))
	}
}

// startUnfinalized returns a cluster of 0.9 whose nodes all run 0.10.
func startUnfinalized(t *testing.T) *minLevelCluster {
	t.Helper()
	c := startMinLevelCluster(t, earlierProgram(t, "FLOTILLA_09"))
	c.restartWith(t, oldProgram(t), 1, 2, 3)
	c.startAll(t)
	c.wantLevel(t, level.Version09)
	return c
}

func TestMinLevelRollsFromLevel9(t *testing.T) {
	startUnfinalized(t).rollThereAndBack(t, oldProgram(t), level.MinServing)
}

// While a node is down the level cannot rise. The node of 0.10 goes on with the vote of the one
// that waits, and does the leader's work, such as ending leases.
func TestMinLevelLeavesTheWorkToTheLastRelease(t *testing.T) {
	c := startUnfinalized(t)
	c.lead(t, c.shop.group, 1)
	c.Kill(1, 3)
	c.nodes[0].bin = c.today
	must(t, c.Start(1))
	c.eventually(t, "node 2 leads", func() error {
		if leader, _, err := c.Leader(2, c.shop.group); leader != 2 {
			return errors.Join(fmt.Errorf("node %d does", leader), err)
		}
		return c.putAndRead(t, 2)
	})

	c.underLoad(t, []int{2}, func() {
		c.etcd(t, 2, c.shop, "lease/grant", fields{"ID": 7, "TTL": 5})
		c.etcd(t, 2, c.shop, "kv/put", fields{"key": []byte("leased"), "lease": 7})
		c.wantWaiting(t, 1, "3")
		c.eventually(t, "the lease ends", func() error {
			if len(c.etcd(t, 2, c.shop, "kv/range", fields{"key": []byte("leased")}).Kvs) > 0 {
				return errors.New("its key is still there")
			}
			return nil
		})
		c.startAll(t)
	})
	c.wantLevel(t, level.MinServing)
	c.wantAllKeys(t)
}

func TestMinLevelIsReachedByAStoppedCluster(t *testing.T) {
	for _, variable := range []string{"FLOTILLA_09", "FLOTILLA_08", "FLOTILLA_02"} {
		t.Run(variable, func(t *testing.T) {
			c := startMinLevelCluster(t, earlierProgram(t, variable))
			c.restartWith(t, c.today, 1, 2, 3)
			c.startAll(t)
			c.wantLevel(t, level.MinServing)
			must(t, c.putAndRead(t, 1))
			c.wantAllKeys(t)
		})
	}
}

// An operator who upgrades one node of 0.9 by mistake is told so, and can go back.
func TestMinLevelRefusesOlderPeers(t *testing.T) {
	older := earlierProgram(t, "FLOTILLA_09")
	c := startMinLevelCluster(t, older)
	must(t, c.nodes[0].Stop(bounded(t)))
	c.nodes[0].bin = c.today
	must(t, c.Start(1))
	c.awaitLog(t, 1, "is older than flotilla 0.10, and cannot run beside 0.11")
	must(t, c.putAndRead(t, 2))

	c.Kill(1)
	c.nodes[0].bin = older
	c.startNode(t, 1)
	c.wantAllKeys(t)
}

func TestMinLevelIsReachedWithoutLostNodes(t *testing.T) {
	for name, loss := range map[string]struct {
		release    string
		survivors  []int
		gone       string
		oldCommand bool
	}{
		"a member":                   {"FLOTILLA_09", []int{1, 2}, "3", false},
		"the quorum":                 {"FLOTILLA_09", []int{1}, "2,3", false},
		"the quorum, 0.10's command": {"FLOTILLA_09", []int{1}, "2,3", true},
		"the quorum of 0.8":          {"FLOTILLA_08", []int{1}, "2,3", false},
		"the quorum of 0.2":          {"FLOTILLA_02", []int{1}, "2,3", false},
	} {
		t.Run(name, func(t *testing.T) {
			c := startMinLevelCluster(t, earlierProgram(t, loss.release))
			if loss.release != "FLOTILLA_02" {
				c.mustCommand(t, "backup", "configure", "--to", c.Path("backup"))
				c.eventually(t, "the first backup", func() error {
					_, err := c.Command("backup", "verify")
					return err
				})
			}
			c.wantAllKeys(t) // so that the survivor has them
			c.restartWith(t, c.today, loss.survivors...)
			if loss.oldCommand {
				c.bin = oldProgram(t)
			}
			c.wantWaiting(t, 1, loss.gone)

			c.mustCommand(t, "cluster", "recover", "--gone", loss.gone, "--yes")
			for _, id := range loss.survivors {
				c.waitReady(t, id)
			}
			c.wantLevel(t, level.MinServing)
			must(t, c.putAndRead(t, 1))
			c.wantAllKeys(t)
		})
	}
}

func (c *minLevelCluster) awaitLog(t *testing.T, id int, text string) {
	t.Helper()
	c.eventually(t, "the log says: "+text, func() error {
		log, err := os.ReadFile(c.logPath(id))
		if !strings.Contains(string(log), text) {
			return errors.Join(errors.New("it does not"), err)
		}
		return nil
	})
}

// wantWaiting checks that node id says what it waits for, and serves no client on any port.
func (c *minLevelCluster) wantWaiting(t *testing.T, id int, gone string) {
	t.Helper()
	n, advice := c.nodes[id-1], "cluster recover --gone "+gone
	c.awaitLog(t, id, advice)
	command := func(timeout time.Duration, args ...string) (string, error) {
		out, err := run(c.bin, c.ClientArgs([]string{n.Peer}, timeout, args...)...)
		return string(out), err
	}
	c.eventually(t, "the status says what the node waits for", func() error {
		out, err := command(waitTimeout, "status", "-o", "json")
		if said := fmt.Sprint(out, err); !strings.Contains(said, "upgrade_blocked") || !strings.Contains(said, advice) {
			return errors.New(said)
		}
		return nil
	})
	if _, err := c.Get(id, "/readyz"); err == nil {
		t.Error("the node is ready")
	}

	conn, err := grpc.NewClient(n.etcd, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithAuthority(c.shop.name+".localhost"))
	must(t, err)
	defer conn.Close()
	errOf := func(_ any, err error) error { return err }
	gateway := func(path string, request fields) error {
		return errOf(callEtcd(t.Context(), n.etcd, c.shop.name, "", path, request))
	}
	key := []byte("refused")
	const brief = 5 * time.Second
	requests := map[string]func() error{
		"gRPC":          func() error { return errOf(pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: key})) },
		"gateway":       func() error { return gateway("kv/put", fields{"key": key}) },
		"stale gateway": func() error { return gateway("kv/range", fields{"key": key, "serializable": true}) },
		"HTTP":          func() error { return errOf(c.Get(id, "/v1/kv/refused")) },
		"browser":       func() error { return errOf(c.Get(id, "/v1/keyspaces/shop/keys")) },
	}
	// A command learns of the other nodes, and goes on to one of 0.10 if there is one.
	if !slices.ContainsFunc(c.Running(), func(id int) bool { return c.nodes[id-1].bin != c.today }) {
		requests["kv"] = func() error { return errOf(command(brief, "kv", "put", "refused", "v")) }
		requests["command"] = func() error { return errOf(command(brief, "keyspace", "list")) }
	}
	refusals := make(chan error)
	for name, request := range requests {
		go func() {
			if err := request(); !strings.Contains(fmt.Sprint(err), "serves no client until") {
				refusals <- fmt.Errorf("%s at a node that waits: %v", name, err)
				return
			}
			refusals <- nil
		}()
	}
	for range requests {
		if err := <-refusals; err != nil {
			t.Error(err)
		}
	}
}
