package link

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/link/source"
)

// compareUsers compares the users, the roles and whether Auth (etcd's access control) is on,
// between the source and the keyspace that follows it. It returns the first difference, or nil. The
// keyspace is called the copy. "ours" refers to it, and "theirs" to the source. c.r is the runner,
// which does the link's work at the keyspace's leader.
//
// No API shows passwords, so they are compared by the Auth revision instead. The source raises that
// revision with each change of users or roles, and the link remembers the revision at which they
// were last copied. Some releases of etcd cannot be asked for it, and source.Auth.Known is
// then false.
//
// The runner copies the users in the background, so the copy may merely lag behind the source.
// compareAccess rules that out before it reports a difference. If it cannot, it returns errRaced,
// and confirmedWithRetry repeats the comparison.
func (c *comparer) compareUsers(ctx context.Context) (*Difference, error) {
	return c.confirmedWithRetry(ctx, "users and roles", func(ctx context.Context) (d *Difference, err error) {
		// Keep the background copying of users from running during the comparison.
		if err := c.r.users.gate.Acquire(ctx, 1); err != nil {
			return nil, err
		}
		defer c.r.users.gate.Release(1)
		err = c.withSource(ctx, func(ctx context.Context, member *source.Client) (err error) {
			d, err = c.compareAccess(ctx, member)
			return err
		})
		return d, err
	})
}

// compareAccess makes one comparison, with one member of the source. If it finds a difference, it
// copies the users again. It reports the difference only if that does not remove it, and the
// source's Auth revision has stayed the same throughout.
func (c *comparer) compareAccess(ctx context.Context, member *source.Client) (*Difference, error) {
	auth, err := member.Auth(ctx)
	if err != nil {
		return nil, err
	}

	theirs, err := member.Access(ctx)
	if err != nil {
		return nil, err
	}

	c.result.Users = len(theirs.Users)
	c.result.Roles = len(theirs.Roles)
	if !auth.Known && len(theirs.Users) > 0 {
		c.notef("etcd 3.4, and 3.5 without Auth, cannot be asked whether a password has changed, so passwords were not compared; a switch copies them again")
	}

	// etcd's Auth revision begins at 1, and a keyspace's at 0, so 0 and 1 count as equal. A
	// revision that is not known cannot differ.
	sameRevision := !auth.Known || max(auth.Revision, 1) == max(c.r.link().AuthRevision, 1)
	// Stop on an error, or if both the users and the revisions are equal.
	if d, err := c.r.accessDifference(ctx, auth, theirs); err != nil || (d == nil && sameRevision) {
		return nil, err
	}
	// Copy the users, and compare again. A difference that remains is real only if the source's
	// Auth revision proves that the source has not changed meanwhile.
	if err := c.r.copyUsers(ctx, member, auth); err != nil {
		return nil, err
	}

	d, err := c.r.accessDifference(ctx, auth, theirs)
	if d == nil || err != nil {
		return nil, err
	}
	after, err := member.Auth(ctx)
	if err != nil {
		return nil, err
	}
	if !auth.Known || after != auth {
		return nil, errRaced
	}
	return d, nil
}

// authQueries maps etcd's methods for reading users and roles to the keyspace's own calls.
var authQueries = map[string]mvccwire.AuthCall{
	pb.Auth_UserList_FullMethodName: mvccwire.UserList,
	pb.Auth_UserGet_FullMethodName:  mvccwire.UserGet,
	pb.Auth_RoleList_FullMethodName: mvccwire.RoleList,
	pb.Auth_RoleGet_FullMethodName:  mvccwire.RoleGet,
}

// readAccess reads a keyspace's users and roles with the same code that reads a source's, by
// turning its calls of etcd's methods into queries.
func readAccess(ctx context.Context, query func(context.Context, []byte, proto.Message) error) (source.Access, error) {
	return source.ReadAccess(ctx, func(ctx context.Context, method string, request, into proto.Message) error {
		message, err := proto.Marshal(request)
		if err != nil {
			return err
		}
		return query(ctx, mvccwire.Request(mvccwire.OpAuth, authQueries[method].Message(message)), into)
	})
}

// accessDifference returns the first difference between the copy's users and roles and the
// source's, or nil.
func (r *runner) accessDifference(ctx context.Context, auth source.Auth, theirs source.Access) (*Difference, error) {
	if auth.Enabled != r.machine.Summary().AuthEnabled {
		return &Difference{Kind: "users", Detail: "Auth is enabled on only one side"}, nil
	}
	ours, err := readAccess(ctx, r.queryCopy)
	if err != nil {
		return nil, err
	}

	return cmp.Or(
		grantsDifference("user", ours.Users, theirs.Users),
		grantsDifference("role", ours.Roles, theirs.Roles),
	), nil
}

// grantsDifference returns the first user or role that differs, or nil. noun is "user" or "role".
// The maps lead from each user to its roles, or from each role to its permissions.
func grantsDifference(noun string, ours, theirs map[string][]string) *Difference {
	names := slices.AppendSeq(slices.Collect(maps.Keys(ours)), maps.Keys(theirs))
	slices.Sort(names)
	for _, name := range names {
		a, here := ours[name]
		b, there := theirs[name]
		var how string
		switch {
		case !here:
			how = "exists at the source, but is missing in the keyspace"
		case !there:
			how = "exists in the keyspace, but not at the source"
		case !slices.Equal(a, b):
			how = fmt.Sprintf("is granted %#.200q in the keyspace, but %#.200q at the source",
				strings.Join(a, ", "), strings.Join(b, ", "))
		default:
			continue
		}
		return &Difference{Kind: noun + "s", Detail: fmt.Sprintf("the %s %.200q %s", noun, name, how)}
	}
	return nil
}
