package mvcc_test

import (
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/mvccwire"
)

var modelRoles = []string{"app", "ap", strings.Repeat("long", 20)}

// authCommand changes the roles of ann, or what they allow.
func (d requestGen) authCommand() []byte {
	role := modelRoles[d.IntN(len(modelRoles))]
	switch d.IntN(24) {
	case 0:
		return auth(&pb.AuthRoleDeleteRequest{Role: role})
	case 1, 2, 3:
		return addRole(role)
	case 4:
		return auth(&pb.AuthUserRevokeRoleRequest{Name: "ann", Role: role})
	case 5, 6, 7:
		return grantRole("ann", role)
	case 8, 9, 10, 11, 12, 13:
		return auth(&pb.AuthRoleRevokePermissionRequest{Role: role, Key: d.key(), RangeEnd: d.end()})
	}
	return allow(role, authpb.Permission_Type(d.IntN(3)), string(d.key()), string(d.end()))
}

// rightsModel checks ann's requests key by key, from what the Auth service reports about her roles.
// It merges nothing.
type rightsModel struct {
	permissions []*authpb.Permission
	leases      map[int64][][]byte
}

// probes has every key that requestGen generates and the key just after it, so it has a key of each
// gap between permissions.
var probes = func() (keys []string) {
	for c := 'a'; c <= 'h'; c++ {
		for _, tail := range []string{"", "\x00", strings.Repeat("x", 200)} {
			keys = append(keys, string(c)+tail, string(c)+tail+"\x00")
		}
	}
	return keys
}()

func modelOf(r *replica) rightsModel {
	m := rightsModel{leases: map[int64][][]byte{}}
	user := response(r.t, r.query(auth(&pb.AuthUserGetRequest{Name: "ann"})), new(pb.AuthUserGetResponse))
	for _, role := range user.Roles {
		m.permissions = append(
			m.permissions,
			response(r.t, r.query(auth(&pb.AuthRoleGetRequest{Role: role})), new(pb.AuthRoleGetResponse)).Perm...,
		)
	}
	for _, kv := range response(r.t, r.query(request(mvccwire.OpRange, everything(0))), new(pb.RangeResponse)).Kvs {
		if kv.Lease != 0 {
			m.leases[kv.Lease] = append(m.leases[kv.Lease], kv.Key)
		}
	}
	return m
}

func within(probe string, key, end []byte) bool {
	return probe == string(key) || probe > string(key) && (string(end) == "\x00" || probe < string(end))
}

func (m rightsModel) may(kind authpb.Permission_Type, key, end []byte) bool {
	return !slices.ContainsFunc(probes, func(probe string) bool {
		return within(probe, key, end) && !slices.ContainsFunc(m.permissions, func(p *authpb.Permission) bool {
			return (p.PermType == kind || p.PermType == authpb.Permission_READWRITE) && within(probe, p.Key, p.RangeEnd)
		})
	})
}

func (m rightsModel) mayLease(kind authpb.Permission_Type, id int64) bool {
	return !slices.ContainsFunc(m.leases[id], func(key []byte) bool { return !m.may(kind, key, nil) })
}

func (m rightsModel) allows(request proto.Message) bool {
	const read, write = authpb.Permission_READ, authpb.Permission_WRITE
	ok := true
	switch r := request.(type) {
	case *pb.RangeRequest:
		return m.may(read, r.Key, r.RangeEnd)
	case *pb.PutRequest:
		return m.may(write, r.Key, nil) && m.mayLease(write, r.Lease) && (!r.PrevKv || m.may(read, r.Key, nil))
	case *pb.DeleteRangeRequest:
		return m.may(write, r.Key, r.RangeEnd) && (!r.PrevKv || m.may(read, r.Key, r.RangeEnd))
	case *pb.LeaseRevokeRequest:
		return m.mayLease(write, r.ID)
	case *pb.LeaseTimeToLiveRequest:
		return !r.Keys || m.mayLease(read, r.ID)
	case *pb.LeaseLeasesRequest:
		for id := range m.leases {
			ok = ok && m.mayLease(read, id)
		}
	case *pb.TxnRequest:
		for _, c := range r.Compare {
			ok = ok && m.may(read, c.Key, c.RangeEnd)
		}
		for _, op := range slices.Concat(r.Success, r.Failure) {
			inner := op.ProtoReflect()
			ok = ok && m.allows(inner.Get(inner.WhichOneof(inner.Descriptor().Oneofs().Get(0))).Message().Interface())
		}
	}
	return ok
}

// attempt returns a request that rights decide. Its transactions are short, so that one part is
// often the only one without the right.
func (d requestGen) attempt(inTxn bool) (mvccwire.Op, proto.Message) {
	choices := 9
	if inTxn {
		choices = 4
	}

	switch d.IntN(choices) {
	case 0:
		return mvccwire.OpRange, d.read()
	case 1:
		p := d.put()
		p.IgnoreLease = false
		return mvccwire.OpPut, p
	case 2:
		return mvccwire.OpDeleteRange, d.delete()
	case 3, 4, 5:
		_, inner := d.attempt(true)
		t := &pb.TxnRequest{Compare: d.txn().Compare[:d.IntN(2)], Success: ops(inner)}
		if d.one(2) {
			t.Success, t.Failure = ops(d.read())[:d.IntN(2)], t.Success
		}
		return mvccwire.OpTxn, t
	case 6:
		return mvccwire.OpLeaseRevoke + mvccwire.Op(d.IntN(2)), &pb.LeaseRevokeRequest{ID: d.lease()}
	case 7:
		return mvccwire.OpLeaseInfo, &pb.LeaseTimeToLiveRequest{ID: d.lease(), Keys: !d.one(4)}
	}
	return mvccwire.OpLeases, &pb.LeaseLeasesRequest{}
}
