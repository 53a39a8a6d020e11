package mvcc_test

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc"
)

// replayFrom returns the commands that replay the history of r from a revision on.
func (r *replica) replayFrom(revision int64) [][]byte {
	changes, err := r.Tail(revision, math.MaxInt, false)
	must(r.t, err)
	var e linkwire.Encoder
	for _, event := range changes.Events {
		kv, err := mvccwire.ReadKeyValue(event.KV)
		must(r.t, err)
		e.Event(kv, event.Deleted)
	}
	return e.Flush()
}

func (r *replica) replayAll(commands [][]byte) {
	r.t.Helper()
	for _, c := range commands {
		r.expect(nil, c)
	}
}

func (r *replica) grantedLeases() (granted []linkwire.Lease) {
	leases, err := r.Leases()
	must(r.t, err)
	for _, l := range leases {
		granted = append(granted, linkwire.Lease{ID: l.ID, TTL: l.TTL})
	}
	return granted
}

func (r *replica) expectCopyOf(source *replica) {
	r.t.Helper()
	hash := mvccwire.Request(mvccwire.OpHashKV, nil)
	got, want := r.Summary(), source.Summary()
	if got.Size != want.Size || !bytes.Equal(r.query(hash), source.query(hash)) ||
		!slices.Equal(r.grantedLeases(), source.grantedLeases()) {
		r.t.Fatalf("the copy has %+v, and the source %+v; or their hashes or leases differ", got, want)
	}
}

func TestReplayKeepsACopyEqual(t *testing.T) {
	for seed := range uint64(4) {
		source := start(t, mvcc.Options{})
		d := requestGen{Rand: rand.New(rand.NewPCG(seed, 0))}
		r := source.follower()
		var earlier [][]byte
		for range 80 {
			for range d.IntN(20) {
				d.revision = source.Summary().Revision
				source.apply(d.command())
			}

			commands := source.replayFrom(r.Summary().Revision + 1 - d.Int64N(3))
			earlier = append(earlier, commands...)
			if len(earlier) > 0 {
				r.replayAll(append(commands, earlier[d.IntN(len(earlier))]))
			}

			r.replayAll(linkwire.Leases(source.grantedLeases(), []int64{-1, 1, 2}))
			hash := response(t, source.query(mvccwire.Request(mvccwire.OpHashKV, nil)), new(pb.HashKVResponse))
			r.expect(nil, linkwire.Compact(hash.CompactRevision))
			r.tick(d.IntN(30))
			if d.one(10) {
				must(t, r.Restore(r.index, bytes.NewReader(r.state())))
				r.crash()
			}
			r.expectCopyOf(source)
		}
	}
}

func TestALargeRevisionAppearsAtOnce(t *testing.T) {
	source := start(t, mvcc.Options{FlushBytes: 256 << 10})
	source.apply(grant(1))
	for i := range 600 {
		source.apply(request(mvccwire.OpPut, &pb.PutRequest{Key: fmt.Appendf(nil, "k%2000d", i), Lease: int64(i % 2)}))
	}

	r := source.follower()
	for _, command := range [][]byte{
		request(mvccwire.OpLeaseRevoke, &pb.LeaseRevokeRequest{ID: 1}),
		txn(&pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte{0}}, &pb.PutRequest{
			Key: fmt.Appendf(nil, "k%2000d", 0),
		}),
		put("a", 1100<<10),
	} {
		source.expect(nil, command)
		before := r.Summary()
		parts := source.replayFrom(before.Revision + 1)
		last := parts[len(parts)-1]
		for _, part := range parts[:len(parts)-1] {
			r.expect(mvccwire.ErrOutOfOrder, last)
			r.replayAll([][]byte{part, part})
		}

		must(t, r.Restore(r.index, bytes.NewReader(r.state())))
		var rescued bytes.Buffer
		loss, err := mvcc.File{Group: 1, Path: r.path()}.Rescue(&rescued, nil)
		if err != nil || loss.Notes != nil || !bytes.Equal(rescued.Bytes(), r.state()) {
			t.Fatalf("the state that repair reads from the file differs: %v, %v", loss.Notes, err)
		}

		r.crash()
		if r.Summary() != before || r.Link().Staged.Parts == 0 || len(last) > flotilla.MaxKeyspaceCommand/4 {
			t.Fatalf("before the last part: %+v, %+v", r.Summary(), r.Link())
		}

		r.replayAll(slices.Concat([][]byte{last}, parts, linkwire.Leases(nil, []int64{1})))
		r.expectCopyOf(source)
		if r.Link().Staged.Parts != 0 {
			t.Fatalf("parts are left: %+v", r.Link())
		}
	}
}

// replayOf takes a pair without a version for a deletion.
func replayOf(pairs ...mvccwire.KeyValue) []byte {
	var e linkwire.Encoder
	for _, kv := range pairs {
		e.Event(kv, kv.Version == 0)
	}
	return e.Flush()[0]
}

func replayed(key string, created, revision, version int64) mvccwire.KeyValue {
	return mvccwire.KeyValue{
		Key:            []byte(key),
		CreateRevision: created,
		ModRevision:    revision,
		Version:        version,
		Lease:          7,
	}
}

func TestAnEventThatDoesNotFitIsDivergence(t *testing.T) {
	for _, bad := range []mvccwire.KeyValue{replayed("a", 2, 3, 3), replayed("a", 1, 3, 2), replayed("b", 0, 3, 0)} {
		r := start(t, mvcc.Options{}).linkedCopy(linkwire.Link{State: linkwire.Switching, Attempt: 1})
		r.expect(mvccwire.ErrOutOfOrder, replayOf(bad))
		r.expect(mvccwire.ErrDiverged, replayOf(replayed("a", 2, 2, 1), bad))
		r.expect(mvccwire.ErrLinkChanged, linkStep(linkwire.Commit, 1, 1))
		l := r.Link()
		if !strings.Contains(l.Reason, fmt.Sprintf("revision 3 the key %q", bad.Key)) ||
			len(l.Unlifted) != 1 ||
			r.Summary().Size != 0 {
			t.Errorf("%+v, %+v", l, r.Summary())
		}
	}
}

func TestReplayStopsAtTheQuotaAndGoesOn(t *testing.T) {
	r := start(t, mvcc.Options{}).follower()
	r.replayAll([][]byte{mvccwire.SetQuota(200), replayOf(replayed("a", 2, 2, 1)), replayOf(replayed("a", 0, 3, 0))})
	next := replayOf(replayed("a", 4, 4, 1))
	r.expect(mvccwire.ErrNoSpace, next)
	full := r.Summary()
	r.replayAll([][]byte{linkwire.Compact(3), next})
	if !full.NoSpace || full.Revision != 3 || r.Summary().NoSpace {
		t.Errorf("%+v, and then %+v", full, r.Summary())
	}
}

func (r *replica) usersToReplay() [][]byte {
	saved, err := state.NewReader(bytes.NewReader(r.state()))
	must(r.t, err)
	var users, roles [][]byte
	must(r.t, saved.Visit(state.Visitor{
		User: func(u state.User) error {
			u.Since = 0
			users = append(users, u.Append(nil))
			return nil
		},
		Role: func(r state.Role) error {
			roles = append(roles, r.Append(nil))
			return nil
		},
	}))
	return linkwire.Users(saved.Head().Auth.Revision, saved.Head().Auth.Enabled, users, roles)
}

func TestReplacingUsersEndsOnlyTheLoginsOfChangedPasswords(t *testing.T) {
	source := start(t, mvcc.Options{})
	r := source.follower()
	source.enableAuthForAnn().apply(addUser("bob"))
	first := source.usersToReplay()
	r.replayAll(first)
	login := r.credentials("").Revision
	source.apply(
		allow("app", authpb.Permission_WRITE, "z", strings.Repeat("z", 600<<10)),
		auth(&pb.AuthUserDeleteRequest{Name: "bob"}),
		auth(&pb.AuthUserChangePasswordRequest{Name: "root", HashedPassword: hashed("new")}),
	)
	r.replayAll(slices.Concat(source.usersToReplay(), source.usersToReplay(), first))
	for user, want := range map[string]error{
		"ann":  nil,
		"root": mvccwire.ErrInvalidAuthToken,
		"bob":  mvccwire.ErrInvalidAuthToken,
	} {
		err := r.serve(linkwire.MayWrite(as(mvccwire.Caller{User: user, Login: login}, put("z", 1))))
		if err != want {
			t.Errorf("%s: %v, want %v", user, err, want)
		}
	}

	r.expect(mvccwire.ErrRootRoleMissing, linkwire.Users(0, true, nil, nil)[0])
	r.expectCopyOf(source)
	if !slices.EqualFunc(r.usersToReplay(), source.usersToReplay(), bytes.Equal) {
		t.Error("the users differ")
	}
}

// Whatever a linked keyspace applies, its state can be saved and restored, and a refusal leaves its
// keys and leases as they were.
func FuzzReplay(f *testing.F) {
	f.Add(replayOf(replayed("a", 2, 2, 1), replayed("a", 0, 2, 0), replayed("a", 3, 3, 1)), linkwire.Compact(3))
	f.Add(linkStep(linkwire.Begin, 1, 0), linkStep(linkwire.Promote, 2, 0))
	f.Add(linkwire.Leases([]linkwire.Lease{{ID: 1, TTL: 5}}, []int64{7})[0], linkwire.MayWrite(put("a", 1)))
	f.Add(
		linkwire.Users(
			3,
			true,
			[][]byte{state.User{Name: "root", Roles: []string{"root"}}.Append(nil)},
			[][]byte{state.Role{Name: "r"}.Append(nil)},
		)[0],
		linkwire.Change{Step: linkwire.Configure, Source: linkwire.Source{Endpoints: []string{"e"}}}.Command(),
	)
	part := linkwire.Chunk{
		Revision: 2,
		Body:     mvccwire.AppendBytes(nil, linkwire.EventPut, replayed("a", 2, 2, 1).Append(nil)),
	}
	staged := mvccwire.AppendBytes(
		mvccwire.AppendInt(mvccwire.AppendInt(nil, 1, 2), 4, int64(part.SumAfter(0))), 6, part.Body,
	)
	f.Add(mvccwire.AppendBytes([]byte{byte(mvccwire.OpReplay)}, linkwire.ItemPart, staged),
		mvccwire.AppendBytes([]byte{byte(mvccwire.OpReplay)}, linkwire.ItemPart, mvccwire.AppendBool(staged, 5, true)))
	f.Fuzz(func(t *testing.T, first, second []byte) {
		r := start(t, mvcc.Options{}).follower()
		for _, command := range [][]byte{first, second} {
			r.query(command)
			before := r.Summary()
			_, err := mvccwire.ReadAnswer(r.apply(command)[0])
			after, saved := r.Summary(), r.state()
			must(t, r.Restore(r.index, bytes.NewReader(saved)))
			before.NoSpace = after.NoSpace
			if err != nil && after != before || r.Summary() != after || !bytes.Equal(r.state(), saved) {
				t.Fatalf("%v: %+v before, %+v after, %+v restored", err, before, after, r.Summary())
			}
		}
	})
}
