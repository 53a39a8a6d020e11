package mvcc_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/admin/repairapi"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/disktest"
	"flotilla/mvcc"
)

var repairRounds = flag.Uint64("repair-rounds", 2, "seeds of each kind of damage in TestReplicasRepairEachOther")

// replicaSet is three replicas with one log.
type replicaSet struct {
	t        *testing.T
	replicas [3]*replica
	log      [][]byte
	files    [3][]byte         // before the damage
	logStart [3]flotilla.Index // where each replica's log begins
	want     []byte            // the state after the whole log
}

// newReplicaSet creates replicas that flush, sweep and restore at moments of their own. Each stops
// up to lag commands before the end.
func newReplicaSet(t *testing.T, random *rand.Rand, lag int) *replicaSet {
	c, model := &replicaSet{t: t}, start(t, mvcc.Options{})
	for i := range 400 {
		_, revision := model.Latest()
		command := requestGen{random, revision}.command()
		switch {
		case i%2 == 0:
			command = put(fmt.Sprint("z", random.IntN(150)), random.IntN(900))
		case i%21 == 0:
			command = grant(int64(i))
		}
		c.log = append(c.log, command, mvccwire.SetQuota(0))
		model.apply(c.log[len(c.log)-2:]...)
	}

	c.want = model.state()
	for i := range c.replicas {
		r := start(t, mvcc.Options{FlushBytes: 16 << 10})
		for batch := range slices.Chunk(c.log[:len(c.log)-random.IntN(lag+1)], 50+random.IntN(50)) {
			r.apply(batch...)
			must(t, r.Flush())
			if n := random.IntN(12); n == 0 {
				must(t, r.Restore(r.index, bytes.NewReader(r.state())))
			} else if n < 6 && !r.Swept() {
				must(t, r.SweepSlice())
			}
		}
		c.addReplica(i, r)
	}
	return c
}

// equalReplicas creates equal replicas. The key k50 was written twice.
func equalReplicas(t *testing.T, size int) *replicaSet {
	c := &replicaSet{t: t, log: [][]byte{put("k50", 1)}}
	for i := range 100 {
		c.log = append(c.log, put(fmt.Sprint("k", i), size))
	}
	for i := range c.replicas {
		r := start(t, mvcc.Options{})
		r.apply(c.log...)
		c.want = r.state()
		c.addReplica(i, r)
	}
	return c
}

func (c *replicaSet) addReplica(i int, r *replica) {
	must(c.t, r.Flush())
	file, err := os.ReadFile(r.path())
	must(c.t, err)
	c.replicas[i], c.files[i], c.logStart[i] = r, file, r.index
}

// corrupt replaces each file by a changed copy, and scrubs it. It reports whether each entry is
// intact somewhere.
func (c *replicaSet) corrupt(change func(i int, file []byte, l *disktest.Layout)) (whole bool) {
	census := disktest.IntactEntries{}
	for i, r := range c.replicas {
		file := bytes.Clone(c.files[i])
		change(i, file, disktest.ReadLayout(file))
		census.Add(c.files[i], file)
		must(c.t, os.WriteFile(r.path(), file, 0o600))
		r.crash()
		_, _, err := r.store.Scrub(func(int) error { return nil })
		must(c.t, err)
		r.make(1)
	}
	return census.AllIntact()
}

// repair has each replica try the given methods, and apply the rest of the log if one works. It
// returns nil if any replica is intact then, because the others can fetch the state from that one.
func (c *replicaSet) repair(methods ...func(repairapi.FileRepairer, repairapi.Job) error) (failures error) {
	whole := false
	for i := range 2 * len(c.replicas) {
		r := c.replicas[i%3]
		job := repairapi.Job{Group: 1, Least: c.logStart[i%3], Wait: func(int) error { return nil }}
		for _, peer := range []*replica{c.replicas[(i+1)%3], c.replicas[(i+2)%3]} {
			job.Peers = append(job.Peers, func(q []byte) ([]byte, error) {
				return peer.store.Mender().Testify(1, 0, q)
			})
		}

		for _, method := range methods {
			if r.index < job.Least {
				failures = errors.Join(failures, method(r.store.Mender(), job))
				r.make(1)
			}
		}
		if r.index < job.Least {
			continue
		}

		if rest := c.log[r.index:]; len(rest) > 0 {
			r.apply(rest...)
		}
		whole = true
		if !bytes.Equal(r.state(), c.want) {
			c.t.Fatalf("replica %d has a wrong state", i%3)
		}
	}

	if whole {
		return nil
	}
	return failures
}

// Whatever the damage, a state is the right one or none. After flipped bits it must come back, if
// each entry is intact somewhere.
func TestReplicasRepairEachOther(t *testing.T) {
	back := 0
	for seed := range *repairRounds {
		t.Run(fmt.Sprint("bits ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 1))
			c := newReplicaSet(t, random, int(seed%2)*100)
			whole := c.corrupt(func(_ int, file []byte, l *disktest.Layout) { copy(file, l.Flip(file, random)) })
			err := c.repair(repairapi.FileRepairer.Patch, repairapi.FileRepairer.Stitch)
			if err != nil && whole {
				t.Error(err)
			}
		})
		t.Run(fmt.Sprint("sectors ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 2))
			c := newReplicaSet(t, random, int(seed%2)*100)
			whole := c.corrupt(func(_ int, file []byte, l *disktest.Layout) {
				nodes := slices.Concat(l.Leaves, l.Branches)
				for range 1 + random.IntN(3) {
					in := nodes[random.IntN(len(nodes))]
					at, mask := (in.From+random.IntN(in.To-in.From))&^511, -random.IntN(2)
					for i := at; i < min(at+512, len(file)); i++ {
						file[i] = byte(random.Int() & mask)
					}
				}
			})
			if err := c.repair(repairapi.FileRepairer.Patch, repairapi.FileRepairer.Stitch); err == nil {
				back++
			} else {
				t.Logf("each entry is intact somewhere: %v; %v", whole, err)
			}
		})
	}

	t.Logf("%d of %d states came back after lost sectors", back, *repairRounds)
	if back < int(*repairRounds)*9/10 {
		t.Error("that is too few")
	}
}

func TestOneLeafIsDamagedEverywhereAndRepairedOnAFullDisk(t *testing.T) {
	c := equalReplicas(t, 200)
	for _, r := range c.replicas {
		r.options.FreeSpace = func(string) (int64, error) { return 0, nil }
	}
	c.corrupt(func(i int, file []byte, l *disktest.Layout) { clear(l.Leaves[3].Of(file)[1024*i:][:512]) })
	must(t, c.repair(repairapi.FileRepairer.Patch))
	for i, r := range c.replicas {
		if got, _ := os.ReadFile(r.path()); !bytes.Equal(got, c.files[i]) {
			t.Errorf("file %d is not what it was", i)
		}
	}
}

// Two files have the same record wiped. The third has it in a damaged leaf, under a branch that its
// checksum cannot correct.
func TestRecordIsFoundBelowADamagedBranch(t *testing.T) {
	c := equalReplicas(t, 200)
	c.corrupt(func(i int, file []byte, l *disktest.Layout) {
		clear(l.Leaves[3].Of(file)[500+i/2*1000:][:20])
		if i == 2 {
			clear(file[l.Branches[0].To-20 : l.Branches[0].To])
		}
	})
	must(t, c.repair(repairapi.FileRepairer.Patch))
}

func TestBranchWithManyFlippedBitsIsPatched(t *testing.T) {
	c := equalReplicas(t, 200)
	c.corrupt(func(_ int, file []byte, l *disktest.Layout) {
		for i := range 6 {
			file[l.Branches[0].To-1-39*i] ^= 4
		}
	})
	must(t, c.repair(repairapi.FileRepairer.Patch))
}

func TestTwoDamagedCopiesOfARecordMakeOne(t *testing.T) {
	c := equalReplicas(t, 5000)
	c.corrupt(func(i int, file []byte, l *disktest.Layout) {
		l.Leaves[9].Of(file)[500+i] ^= 0xff
		if i == 2 {
			clear(file)
		}
	})
	must(t, c.repair(repairapi.FileRepairer.Patch))
}

func TestStateIsStitchedIfNoFileCanBePatched(t *testing.T) {
	for seed := range *repairRounds {
		c := newReplicaSet(t, rand.New(rand.NewPCG(seed, 3)), 0)
		c.corrupt(func(i int, file []byte, l *disktest.Layout) {
			clear([]disktest.Span{l.Branches[0], l.Leaves[len(l.Leaves)-1], l.Leaves[len(l.Leaves)/2]}[i].Of(file))
		})
		if err := c.repair(repairapi.FileRepairer.Stitch); err != nil || c.replicas[0].index == 0 {
			t.Errorf("seed %d: the replica without a root is at %d: %v", seed, c.replicas[0].index, err)
		}
	}
}

// Replicas that stitch at the same time ask each other from within their restores. If that blocks,
// this test never ends.
func TestReplicaServesFragmentsWhileItStitches(t *testing.T) {
	c := equalReplicas(t, 5000)
	c.corrupt(func(i int, file []byte, l *disktest.Layout) { clear(l.Leaves[90+i].Of(file)) })
	own, peer := c.replicas[0].store.Mender(), c.replicas[1].store.Mender()
	ask := func(q []byte) ([]byte, error) {
		if _, err := own.Testify(1, 0, q); err != nil {
			return nil, err
		}
		return peer.Testify(1, 0, q)
	}
	must(t, own.Stitch(repairapi.Job{
		Group: 1,
		Wait:  func(int) error { return nil },
		Peers: []func([]byte) ([]byte, error){ask},
	}))
}

func TestRescueNamesTheKeysThatAreGone(t *testing.T) {
	c := equalReplicas(t, 5000)
	c.corrupt(func(i int, file []byte, _ *disktest.Layout) {
		for _, key := range []string{"k50", fmt.Sprint("k2", i)} {
			file[bytes.LastIndex(file, []byte("\x0a\x03"+key))+100] ^= 1
		}
	})
	if c.repair(repairapi.FileRepairer.Stitch) == nil {
		t.Fatal("a replica serves without a record")
	}

	path := func(i int) string { return c.replicas[i].path() + ".damaged" }
	var state bytes.Buffer
	loss, err := mvcc.File{Path: path(0), Group: 1}.Rescue(&state, []string{path(1), path(2)})
	must(t, err)
	if fmt.Sprintf("%s", loss.Keys) != "[k50]" {
		t.Errorf("gone are %s: %q", loss.Keys, loss.Notes)
	}

	r := start(t, mvcc.Options{})
	must(t, r.Restore(c.logStart[0], &state))
	r.index = c.logStart[0]
	secondVersion := &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: []byte("k50"), TargetUnion: &pb.Compare_Version{Version: 2}}},
	}
	if !response(t, r.apply(request(mvccwire.OpTxn, secondVersion))[0], new(pb.TxnResponse)).Succeeded {
		t.Error("a later command of the log takes another branch than it did")
	}

	r.apply(loss.Finish...)
	got := response(t, r.query(request(mvccwire.OpRange, everything(0))), new(pb.RangeResponse))
	if got.Count != 99 {
		t.Errorf("%d keys are left, want all but k50, whose earlier value must not come back", got.Count)
	}
}

func TestFileOfAnEarlierReplicaIsNotUsed(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("k", 1))
	must(t, errors.Join(r.Flush(), r.SetAside()))
	job := repairapi.Job{Group: 1, Since: 2, Wait: func(int) error { return nil }}
	if err := r.make(1).store.Mender().Patch(job); err != repairapi.ErrNoUsableFile {
		t.Errorf("a state that may have been outvoted: %v", err)
	}
	job.Since = 1
	must(t, r.store.Mender().Patch(job))
	if r.make(1).index != 1 {
		t.Error("the replica's own file is intact, and is not taken back")
	}
}

func TestNothingIsReplacedBeforeItWasReadBack(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.store.ReadBack()
	r.apply(put("a", 5000))
	must(t, r.Flush())
	r.apply(put("b", 5000))
	want, faulty := r.state(), true
	r.store.ReplaceSyncs(func(f *os.File) error {
		info, err := f.Stat()
		if err == nil && faulty {
			_, err = f.WriteAt([]byte("lost"), info.Size()-1000)
		}
		return err
	}, func(string) error { return nil })
	for what, err := range map[string]error{"flush": r.Flush(), "restore": r.Restore(2, bytes.NewReader(want))} {
		if !errors.Is(err, syscall.EIO) || r.Applied() != 1 {
			t.Errorf("a %s that the disk has garbled ends with %v at %d", what, err, r.Applied())
		}
	}

	faulty = false
	must(t, r.Flush())
	r.crash()
	if !bytes.Equal(r.state(), want) {
		t.Error("the next flush has left another state")
	}
}

func FuzzTestify(f *testing.F) {
	r := start(f, mvcc.Options{})
	r.apply(grant(1), put("k", 5000))
	must(f, errors.Join(r.Flush(), r.SetAside()))
	requester := start(f, mvcc.Options{})
	file, err := os.ReadFile(r.path() + ".damaged")
	must(f, errors.Join(err, os.WriteFile(requester.path()+".damaged", file[:8192], 0o600)))
	must(f, requester.store.Mender().Stitch(
		repairapi.Job{Group: 1, Wait: func(int) error { return nil }, Peers: []func([]byte) ([]byte, error){
			func(q []byte) ([]byte, error) {
				f.Add(q)
				return r.store.Mender().Testify(1, 0, q)
			},
		}},
	))
	f.Fuzz(func(t *testing.T, q []byte) {
		_, err := r.store.Mender().Testify(1, 0, q)
		if err != nil && flotilla.CodeOf(err) != flotilla.CodeBadRequest {
			t.Error(err)
		}
	})
}

// Each query takes a round trip, and a leaf has only a few KiB.
func TestRunOfDamagedLeavesIsPatchedWithFewQueries(t *testing.T) {
	for _, want := range []struct{ leaves, step, queries, bytes int }{
		{leaves: 2, step: 1, queries: 2, bytes: 12_000},
		{leaves: 80, step: 1, queries: 6, bytes: 520_000},
		{leaves: 27, step: 3, queries: 6, bytes: 520_000},
	} {
		c := equalReplicas(t, 5000)
		c.corrupt(func(i int, file []byte, l *disktest.Layout) {
			if i > 0 {
				return
			}
			for n := range want.leaves {
				clear(l.Leaves[10+n*want.step].Of(file))
			}
		})

		queries, fetched := 0, 0
		ask := func(q []byte) ([]byte, error) {
			reply, err := c.replicas[1].store.Mender().Testify(1, 0, q)
			queries++
			fetched += len(reply)
			return reply, err
		}
		must(t, c.replicas[0].store.Mender().Patch(repairapi.Job{
			Group: 1,
			Peers: []func([]byte) ([]byte, error){ask},
			Wait:  func(int) error { return nil },
		}))
		if queries > want.queries || fetched > want.bytes {
			t.Errorf("%d queries fetched %d bytes, want at most %+v", queries, fetched, want)
		}
		if got, _ := os.ReadFile(c.replicas[0].path()); !bytes.Equal(got, c.files[0]) {
			t.Error("the file is not what it was")
		}
	}
}
