//go:build integration

package stages

import (
	"bytes"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client"
	"flotilla/server/backup"
)

const (
	lease, leaseSeconds = 7, 1_000_000
	// fencer is the member in whose name the fence is raised.
	fencer = 42
)

// contents is what a client sees of a keyspace.
type contents struct {
	revision int64
	// keys has each key with its value and its lease, and revisions the revisions of each.
	keys, revisions string
	leases, users   string
}

// isRestoredFrom reports whether c is original, apart from the revisions that a restore raises.
func (c contents) isRestoredFrom(original contents) bool {
	c.revision, c.revisions = original.revision, original.revisions
	return c == original
}

// fill gives a keyspace a lease, keys and a user.
func (s *scene) fill(name string) {
	conn := s.Dial(s.Running()[0], name)
	_, err := pb.NewLeaseClient(conn).LeaseGrant(s.bounded(), &pb.LeaseGrantRequest{ID: lease, TTL: leaseSeconds})
	s.must(err)
	user := &pb.AuthUserAddRequest{Name: "clerk", Options: &authpb.UserAddOptions{NoPassword: true}}
	_, err = pb.NewAuthClient(conn).UserAdd(s.bounded(), user)
	s.must(err)
	s.put(name, "early")
	s.put(name, "early") // Its two revisions now differ.
}

func (s *scene) put(name, key string) {
	s.t.Helper()
	s.must(s.tryPut(name, key))
}

func (s *scene) tryPut(name, key string) error {
	conn := s.Dial(s.Running()[0], name)
	defer conn.Close()
	_, err := pb.NewKVClient(conn).Put(s.bounded(), &pb.PutRequest{Key: []byte(key), Value: []byte("v"), Lease: lease})
	return err
}

func (s *scene) read(name string) contents {
	s.t.Helper()
	conn := s.Dial(s.Running()[0], name)
	defer conn.Close()
	all, err := pb.NewKVClient(conn).Range(s.bounded(), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	s.must(err)
	c := contents{revision: all.Header.Revision}
	for _, kv := range all.Kvs {
		c.keys += fmt.Sprintf("%s=%s@%d ", kv.Key, kv.Value, kv.Lease)
		c.revisions += fmt.Sprintf("%d-%d ", kv.CreateRevision, kv.ModRevision)
	}

	leases, err := pb.NewLeaseClient(conn).LeaseLeases(s.bounded(), &pb.LeaseLeasesRequest{})
	s.must(err)
	for _, l := range leases.Leases {
		life, err := pb.NewLeaseClient(conn).LeaseTimeToLive(s.bounded(), &pb.LeaseTimeToLiveRequest{ID: l.ID})
		s.must(err)
		c.leases += fmt.Sprintf("%d:%ds ", l.ID, life.GrantedTTL)
	}

	users, err := pb.NewAuthClient(conn).UserList(s.bounded(), &pb.AuthUserListRequest{})
	s.must(err)
	c.users = fmt.Sprint(users.Users)
	return c
}

// setFence raises or lifts the alarm by which a keyspace that has taken over stops this one.
func (s *scene) setFence(name string, isUp bool) {
	s.t.Helper()
	request := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: fencer, Alarm: pb.AlarmType_CORRUPT}
	if isUp {
		request.Action = pb.AlarmRequest_ACTIVATE
	}
	reply, err := pb.NewMaintenanceClient(s.Dial(s.Running()[0], name)).Alarm(s.bounded(), request)
	s.must(err)
	if len(reply.Alarms) != 1 {
		s.t.Fatalf("%s answers %v with the alarms %v", name, request, reply.Alarms)
	}
}

// readImmutable reads a keyspace that serves no clients, through a copy.
func (s *scene) readImmutable(name string) contents {
	s.t.Helper()
	twin := s.newName()
	_, err := s.admin.CopyKeyspace(s.bounded(), name, twin, 0)
	s.must(err)
	return s.read(twin)
}

// fromBackup returns the latest state that the backup has of a name and, unless that is 0, a group.
// It reads the backup also while the nodes cannot.
func (s *scene) fromBackup(name string, group flotilla.GroupID) ([]byte, error) {
	s.t.Helper()
	place := s.place
	if s.inOutage {
		place += ".away"
	}
	source := backup.Source{URL: place, Timeline: "latest", TempDir: s.t.TempDir()}
	reader, err := backup.Open(s.ctx, source)
	s.must(err)
	defer reader.Close()
	state, err := reader.RestoreNamesake(s.ctx, name, group, backup.Moment{})
	if err != nil {
		return nil, err
	}
	defer state.Close()
	var out bytes.Buffer
	_, err = state.WriteTo(&out)
	return out.Bytes(), err
}

func (s *scene) savedState(name string) []byte {
	s.t.Helper()
	state, err := s.fromBackup(name, 0)
	s.must(err)
	return state
}

// restore makes the keyspace name from a state, in place if replaces is set. That state is saved
// then, and the restore says whose it is, as the command does.
func (s *scene) restore(name string, state []byte, replaces bool) error {
	options := client.RestoreOptions{State: true, Replace: replaces}
	if replaces {
		options.Provenance = &s.provenance
	}
	_, err := s.admin.RestoreKeyspace(s.bounded(), name, bytes.NewReader(state), options)
	return err
}

// readBackup returns what a restore of a name and a group gives. found is false if there is none.
func (s *scene) readBackup(name string, group flotilla.GroupID) (_ contents, found bool) {
	s.t.Helper()
	state, err := s.fromBackup(name, group)
	if errors.Is(err, backup.ErrNoMoment) {
		s.t.Log(err)
		return contents{}, false
	}
	s.must(err)
	twin := s.newName()
	s.must(s.restore(twin, state, false))
	return s.read(twin), true
}

func (s *scene) newName() string {
	s.names++
	return fmt.Sprint("inspected-", s.names)
}

func (s *scene) expect(what string, got, want contents) {
	s.t.Helper()
	if got != want {
		s.t.Errorf("%s has %+v, and not %+v", what, got, want)
	}
}
