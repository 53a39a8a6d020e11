package mvcc_test

import (
	"bytes"
	"math"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc"
)

// linkedCopy returns a new replica with the state of r and a link.
func (r *replica) linkedCopy(l linkwire.Link) *replica {
	var stream bytes.Buffer
	must(r.t, state.Copy(&stream, bytes.NewReader(r.state()), func(h *state.Head) error {
		h.Link = string(l.Append(nil))
		return nil
	}))
	c := start(r.t, r.options)
	c.index = 1
	must(r.t, c.Restore(c.index, &stream))
	return c
}

func (r *replica) follower() *replica { return r.linkedCopy(linkwire.Link{State: linkwire.Following}) }

func linkStep(step linkwire.Step, attempt uint64, revision int64) []byte {
	return linkwire.Change{Step: step, Attempt: attempt, Successor: attempt, Revision: revision, Bump: 1000}.Command()
}

func TestWhatALinkedKeyspaceRefuses(t *testing.T) {
	source := start(t, mvcc.Options{})
	source.apply(put("a", 1), grant(1), grant(2))
	read := request(mvccwire.OpRange, everything(0))
	stale := request(mvccwire.OpRange, &pb.RangeRequest{Key: []byte("a"), Serializable: true})
	lease := &pb.LeaseRevokeRequest{ID: 1}
	// for the source's requests, stale reads, and reads that are ahead
	for s, want := range map[linkwire.State][3]error{
		linkwire.Copying:   {mvccwire.ErrCopying, mvccwire.ErrCopying, mvccwire.ErrCopying},
		linkwire.Following: {mvccwire.ErrFollowing, nil, mvccwire.ErrBehindSource},
		linkwire.Switching: {mvccwire.ErrFollowing, nil, mvccwire.ErrBehindSource},
		linkwire.Diverged:  {mvccwire.ErrDiverged, mvccwire.ErrDiverged, mvccwire.ErrDiverged},
		linkwire.Switched:  {},
	} {
		r := source.linkedCopy(linkwire.Link{State: s, Forward: true})
		r.crash()
		before := r.state()
		expect := func(want error, requests ...[]byte) {
			for _, q := range requests {
				if err := r.serve(q); err != want {
					t.Errorf("%v, request %q: %v, want %v", s, q, err, want)
				}
			}
		}
		expect(
			want[0],
			put("b", 1),
			mvccwire.Exact(put("b", 1)),
			linkwire.Inspect(put("b", 1)),
			txn(&pb.PutRequest{Key: []byte("c")}),
			request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte("a")}),
			compact(2),
			grant(3),
			mvccwire.Expire(2, 2),
			request(mvccwire.OpLeaseRenew, lease),
			request(mvccwire.OpMayRenew, lease),
			request(mvccwire.OpLeaseInfo, lease),
			request(mvccwire.OpLeaseRevoke, lease),
			read,
			txn(everything(0)),
			request(mvccwire.OpRangeChunk, everything(0)),
		)
		expect(
			want[1],
			stale,
			linkwire.AfterBarrier(read, 2),
			linkwire.AfterBarrier(txn(everything(0)), 2),
			linkwire.MayWrite(put("b", 1)),
		)
		expect(want[2], linkwire.AfterBarrier(read, 3))
		expect(mvccwire.ErrUsersLinked, addUser("ann"))
		expect(
			nil,
			linkwire.Inspect(read),
			linkwire.InfoQuery(),
			mvccwire.SetQuota(0),
			mvccwire.Request(mvccwire.OpLeaseRenew, nil),
		)
		if s != linkwire.Switched && !bytes.Equal(r.state(), before) {
			t.Errorf("%v: the state has changed", s)
		}
	}
}

func TestALinkChangesOnlyFromTheExpectedState(t *testing.T) {
	r := start(t, mvcc.Options{}).follower()
	takes := func(command []byte, want linkwire.State, refusedThen ...[]byte) {
		t.Helper()
		r.expect(nil, command)
		after := r.state()
		r.expect(nil, command)
		for _, c := range refusedThen {
			r.expect(mvccwire.ErrLinkChanged, c)
		}
		if r.Link().State != want || !bytes.Equal(r.state(), after) {
			t.Fatalf("%+v, want %v and no further change", r.Link(), want)
		}
	}
	takes(linkStep(linkwire.Seal, 9, 0), linkwire.Following,
		linkStep(linkwire.Begin, 1, 0), linkStep(linkwire.Promote, 1, 0), linkStep(linkwire.Seal, 8, 0),
		linkStep(linkwire.Unseal, 8, 0))
	takes(linkStep(linkwire.Unseal, 9, 0), linkwire.Following,
		linkwire.InTerm(linkStep(linkwire.Begin, 1, 0), 2), linkwire.InTerm(linkwire.Compact(1), 2),
		linkStep(linkwire.Finish, 0, 0))
	takes(
		linkwire.InTerm(linkStep(linkwire.Begin, 1, 0), 1),
		linkwire.Switching,
		linkStep(linkwire.Begin, 2, 0),
		linkStep(linkwire.Abort, 2, 0),
		linkStep(linkwire.Commit, 2, 1),
		linkStep(linkwire.Commit, 1, 2),
		linkStep(linkwire.Seal, 9, 0),
	)
	takes(
		linkStep(linkwire.Abort, 1, 0),
		linkwire.Following,
		linkStep(linkwire.Commit, 1, 1),
		linkStep(linkwire.Begin, 1, 0),
	)
	takes(linkStep(linkwire.Abort, 2, 0), linkwire.Following, linkStep(linkwire.Begin, 2, 0))
	takes(linkStep(linkwire.Lifted, 1, 0), linkwire.Following)
	takes(linkStep(linkwire.Begin, 3, 0), linkwire.Switching)
	takes(
		linkStep(linkwire.Commit, 3, 1),
		linkwire.Switched,
		linkStep(linkwire.Abort, 3, 0),
		linkStep(linkwire.Diverge, 0, 0),
		linkStep(linkwire.Promote, 4, 0),
		linkStep(linkwire.Seal, 9, 0),
		linkStep(linkwire.Finish, 2, 0),
		linkwire.Compact(1),
	)
	if l := r.Link(); !slices.Equal(l.Unlifted, []uint64{2}) || !l.Fenced || l.Final != 1 {
		t.Errorf("%+v", l)
	}
	takes(linkStep(linkwire.Finish, 3, 0), linkwire.None, linkStep(linkwire.Begin, 5, 0), linkwire.Compact(1))
	r.expect(nil, addUser("ann"))
}

func TestPromotionBumpsOnceAndEndsEveryWatch(t *testing.T) {
	source := start(t, mvcc.Options{})
	source.apply(put("a", 1), put("a", 2))
	switching := linkwire.Link{State: linkwire.Switching, Attempt: 1}
	for attempt, l := range map[uint64]linkwire.Link{2: switching, 0: switching.Inherit()} {
		r := source.linkedCopy(l)
		r.expect(nil, linkStep(linkwire.Promote, 2, 0))
		r.expect(nil, linkStep(linkwire.Promote, 2, 0))
		tail, err := r.Tail(5, 100, false)
		must(t, err)
		s := r.Summary()
		if s.Revision != 1003 || s.Size != s.SizeInUse || tail.Compacted != 1003 || r.Link().Attempt != attempt {
			t.Errorf("%+v, %+v, %+v", s, tail, r.Link())
		}
		r.expect(nil, put("a", 3))
	}
}

func TestTheLargestLinkFitsInTheHeader(t *testing.T) {
	const maxUint = math.MaxUint64
	r := start(t, mvcc.Options{}).enableAuthForAnn().linkedCopy(linkwire.Link{
		Endpoints:    []string{strings.Repeat("e", linkwire.MaxSource-3)},
		State:        linkwire.Switched,
		ClusterID:    maxUint,
		AuthRevision: maxUint,
		Attempt:      maxUint,
		Successor:    maxUint,
		Final:        -1,
		Since:        -1,
		Compared:     -1,
		ComparedAt:   -1,
		Unlifted:     slices.Repeat([]uint64{maxUint}, linkwire.MaxUnlifted),
	})
	r.expect(
		nil,
		linkwire.Change{
			Step:    linkwire.Breach,
			Attempt: maxUint,
			Cause:   strings.Repeat("c", 5000),
			Reason:  strings.Repeat("€", 5000),
		}.Command(),
	)
	for i := range uint64(state.MaxAlarms) {
		r.expect(nil, request(mvccwire.OpAlarm, &pb.AlarmRequest{
			Action:   pb.AlarmRequest_ACTIVATE,
			MemberID: maxUint - i,
			Alarm:    -1,
		}))
	}

	before := r.state()
	must(t, r.Flush())
	r.crash()
	if !bytes.Equal(r.state(), before) {
		t.Errorf("after a restart: %+v", r.Link())
	}
}

func TestMayWriteChecksRightsAsTheWriteDoes(t *testing.T) {
	source := start(t, mvcc.Options{}).enableAuthForAnn()
	source.apply(grant(1), request(mvccwire.OpPut, &pb.PutRequest{Key: []byte("z"), Lease: 1}))
	r := source.follower()
	for _, caller := range []mvccwire.Caller{{}, {User: "ann", Login: 1}, ann, root} {
		for _, command := range [][]byte{
			put("a", 1),
			put("b", 1),
			compact(1),
			request(mvccwire.OpLeaseRenew, &pb.LeaseKeepAliveRequest{ID: 1}),
			request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("c")}),
			txn(&pb.TxnRequest{Failure: ops(&pb.PutRequest{Key: []byte("b")})}),
			request(mvccwire.OpLeaseRevoke, &pb.LeaseRevokeRequest{ID: 1}),
		} {
			got := r.serve(linkwire.MayWrite(as(caller, command)))
			want := source.serve(as(caller, command))
			if got != want {
				t.Errorf("%+v, %q: %v, want %v", caller, command, got, want)
			}
		}
	}
	r.expect(mvccwire.ErrPermissionDenied, as(root, linkStep(linkwire.Promote, 1, 0)))
	r.expect(mvccwire.ErrPermissionDenied, as(root, linkwire.Compact(1)))
}
