package disk

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"flotilla/integration/internal/testbed"
)

// server is a cluster of one real node, with its data on a mounted disk.
type server struct {
	t       *testing.T
	disk    *Disk
	cluster *testbed.Cluster
	node    *testbed.Node
	client  *clientv3.Client

	mu           sync.Mutex
	acknowledged map[string]string
}

// newServer has the node make its data directory on the disk, so that the directory's own name is
// at stake too.
func newServer(t *testing.T, d *Disk) *server {
	s := &server{t: t, disk: d, acknowledged: map[string]string{}}
	bin, err := testbed.Flotilla.Path()
	must(t, err)
	s.cluster, err = testbed.New(t.Context(), testbed.Config{Dir: t.TempDir(), Bin: bin})
	must(t, err)
	s.node, err = s.cluster.Add(t.Context(), testbed.NodeConfig{Origin: testbed.Bootstrap})
	must(t, err)
	s.node.Data = filepath.Join(d.Dir(), "data")
	s.node.AddFlags("--groups", "1", "--etcd-listen", s.node.Addr, "--heartbeat", "20ms", "--election-timeout", "200ms")
	t.Cleanup(func() {
		s.kill()
		must(t, s.cluster.Close())
	})
	return s
}

func (s *server) administer(args ...string) string {
	s.t.Helper()
	out, err := s.cluster.Run(s.t.Context(), s.cluster.ClientArgs(s.cluster.Peers(), timeout, args...)...)
	must(s.t, err)
	return out
}

func (s *server) start() {
	s.t.Helper()
	must(s.t, s.node.Start())
	ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
	defer cancel()
	must(s.t, s.node.WaitReady(ctx))
	var err error
	s.client, err = clientv3.New(clientv3.Config{Endpoints: []string{s.node.Addr}, Logger: zap.NewNop()})
	must(s.t, err)
}

// createKeyspace returns the id of the keyspace's group.
func (s *server) createKeyspace() string {
	s.t.Helper()
	var created struct{ Group json.Number }
	must(s.t, json.Unmarshal([]byte(s.administer("keyspace", "create", "default", "-o", "json")), &created))
	return created.Group.String()
}

func (s *server) kill() {
	testbed.Kill(s.node)
	if s.client != nil {
		_ = s.client.Close() // reports only that its calls were cancelled
	}
	s.client = nil
}

func (s *server) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.acknowledged)
}

// write puts new keys until the returned function is called.
func (s *server) write(round int) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	client := s.client
	var writers sync.WaitGroup
	for writer := range 3 {
		writers.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				key := fmt.Sprintf("k/%d/%d/%d", round, writer, i)
				value := strings.Repeat(key, 1+i*37%300)
				if _, err := client.Put(ctx, key, value); err == nil {
					s.mu.Lock()
					s.acknowledged[key] = value
					s.mu.Unlock()
				}
			}
		})
	}

	return func() {
		cancel()
		writers.Wait()
	}
}

func (s *server) readBack() {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
	defer cancel()
	answer, err := s.client.Get(ctx, "k/", clientv3.WithPrefix())
	must(s.t, err)
	found := 0
	for _, kv := range answer.Kvs {
		if s.acknowledged[string(kv.Key)] == string(kv.Value) {
			found++
		}
	}
	if found != len(s.acknowledged) {
		s.t.Fatalf("%d of %d acknowledged writes are left", found, len(s.acknowledged))
	}
}

// cutPowerUnderLoad kills the node while it writes, cuts the power, and reads everything back.
func (s *server) cutPowerUnderLoad(round int, meanwhile func()) {
	s.t.Helper()
	stop, goal := s.write(round), s.count()+100
	eventually(s.t, "writes are acknowledged", func() bool { return s.count() >= goal })
	meanwhile()
	// The kill should meet data that is not synced, and a sync takes microseconds unless the disk
	// is slow.
	must(s.t, s.disk.Slow(5*time.Millisecond))
	delayed := s.disk.Stats().Delayed + int64(2+round)
	eventually(s.t, "calls are delayed", func() bool { return s.disk.Stats().Delayed >= delayed })
	s.kill()
	stop()
	s.disk.Heal()
	description, err := s.disk.PowerCut()
	must(s.t, err)
	s.t.Logf("after %d writes, the cut %s", s.count(), description)
	s.start()
	s.readBack()
}

// verify damages a copy of the disk, and returns what flotilla offline verify says of it and
// whether that is harmless.
func (s *server) verify(seed uint64, damage func(*Disk) (string, error)) (description string, harmless bool) {
	s.t.Helper()
	d, err := Plain(s.t.TempDir(), seed)
	must(s.t, errors.Join(err, s.disk.CopyTo(d.Dir())))
	description, err = damage(d)
	must(s.t, err)
	verify := testbed.Flotilla.Command(s.t.Context(), "offline", "verify", "--data", filepath.Join(d.Dir(), "data"))
	out, err := verify.CombinedOutput()
	const exitDamaged = 9
	if err != nil && testbed.ExitCode(err) != exitDamaged {
		s.t.Fatalf("offline verify after %s: %v: %s", description, err, out)
	}
	return fmt.Sprintf("%s: %s", description, out), err == nil
}

func TestARealNodeKeepsItsWritesThroughPowerCutsAndNoticesDamage(t *testing.T) {
	s := newServer(t, mounted(t, 1))
	s.start()
	group := s.createKeyspace()
	for round := range 6 {
		s.cutPowerUnderLoad(round, func() {
			if round%3 == 1 { // this also writes the keyspace's file
				s.administer("group", "snapshot", group)
			}
		})
	}

	// The first commits after a start also copy the older files of the log. They are so large that
	// they soon reach bbolt, and damage to them in the journal is harmless from then on. These
	// small ones stay in the journal alone.
	for i := range 50 {
		_, err := s.client.Put(t.Context(), fmt.Sprint("last/", i), "")
		must(t, err)
	}

	s.kill()
	description, harmless := s.verify(0, func(*Disk) (string, error) { return "no damage", nil })
	if !harmless {
		t.Fatal(description)
	}

	// offline verify does not read the small files
	for _, kind := range []Kind{Log, Journal, Catalog, Keyspace, Snapshot} {
		s.noticesDamage(func(d *Disk) (string, error) { return d.Flip(kind) })
		s.noticesDamage(func(d *Disk) (string, error) { return d.Cut(kind) })
	}
}

// noticesDamage has several tries, because a byte in use may be a length or a flag that no
// checksum covers.
func (s *server) noticesDamage(damage func(*Disk) (string, error)) {
	s.t.Helper()
	var missed []string
	for seed := range uint64(3) {
		description, harmless := s.verify(seed, damage)
		if !harmless && strings.Contains(description, "(in use)") {
			return
		}
		missed = append(missed, description)
	}
	s.t.Errorf("no damage was noticed:\n%s", strings.Join(missed, "\n"))
}
