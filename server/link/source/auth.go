package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// Auth is the state of the source's authentication and role-based access control (RBAC).
type Auth struct {
	Enabled bool
	// Revision rises with each change of users or roles. It is valid only if Known is true. Known
	// is false if the source is an etcd that cannot safely be asked for the revision (see
	// authReader.auth).
	Revision uint64
	Known    bool
}

// Auth returns the state of RBAC. etcd passes even a read of that state through its Raft log, so
// each read adds an entry there. Therefore the last answer is reused if etcd's log has not
// grown since.
func (c *Client) Auth(ctx context.Context) (Auth, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (Auth, error) {
		if s.conn.isFlotilla {
			return authStatus(ctx, s.call)
		}
		return cachedAuthRead(ctx, s, &s.conn.authCache.auth, (*authReader).auth)
	})
}

// auth reads the state of RBAC from etcd. Only the call AuthStatus shows the Auth revision, but it
// is dangerous: a member of etcd 3.4 panics when it applies that log entry, and again at each
// start. So auth sends it only if no member with version 3.4 can ever apply it:
//   - If the cluster runs 3.6 or later, it is always safe.
//   - At 3.5, it is safe while Auth is on. A member can be rolled back to 3.4 without notice, but
//     that procedure needs Auth to be off.
//
// Otherwise auth finds out only whether Auth is on.
func (r *authReader) auth(ctx context.Context) (a Auth, _ error) {
	// minor is the x in the cluster's version 3.x.
	minor, err := r.clusterMinor(ctx, r.statusBefore)
	if err != nil {
		return a, err
	}

	// At 3.5, assume that Auth is still on if this connection saw it on less than authStaysOn ago.
	// Otherwise find out with harmless calls.
	safe := minor > 5 || (minor == 5 && time.Since(r.conn.authCache.lastSeenOn) < authStaysOn)
	if !safe {
		a.Enabled, err = r.isEnabled(ctx)
		if err != nil {
			return a, err
		}
		safe = minor == 5 && a.Enabled
	}
	if safe {
		a, err = authStatus(ctx, r.countedCall)
	}

	r.conn.authCache.lastSeenOn = time.Time{}
	if a.Enabled {
		r.conn.authCache.lastSeenOn = time.Now()
	}
	return a, err
}

// authStatus sends the request AuthStatus through call. The caller must know that no member runs
// etcd 3.4 (see authReader.auth).
func authStatus(ctx context.Context, call func(context.Context, string, proto.Message, response) error) (Auth, error) {
	var r pb.AuthStatusResponse
	err := call(ctx, pb.Auth_AuthStatus_FullMethodName, &pb.AuthStatusRequest{}, &r)
	return Auth{Enabled: r.Enabled, Revision: r.AuthRevision, Known: true}, err
}

// isEnabled finds out whether Auth is on, using only calls that etcd 3.4 knows. It tries three
// tests in turn:
//  1. Without the user root, Auth cannot be on.
//  2. With Auth on, a read without a token is refused. So a refusal shows that Auth is on. A
//     success shows that it is off, unless there is a client certificate, which may itself allow
//     the read.
//  3. A login with an empty name always fails, and its error shows whether Auth is on. It comes
//     last, because etcd logs the failure and counts it for its alerts.
func (r *authReader) isEnabled(ctx context.Context) (bool, error) {
	var users pb.AuthUserListResponse
	err := r.countedCall(ctx, pb.Auth_UserList_FullMethodName, &pb.AuthUserListRequest{}, &users)
	if err != nil {
		return false, err
	}
	if !slices.Contains(users.Users, "root") {
		return false, nil
	}

	_, err = r.anonymous().revision(ctx)
	if err == nil && r.conn.secrets.certificate != nil {
		err = r.anonymous().call(
			ctx,
			pb.Auth_Authenticate_FullMethodName,
			&pb.AuthenticateRequest{},
			&pb.AuthenticateResponse{},
		)
	}
	switch {
	case KindOf(err) == Credentials:
		return true, nil // only a source with Auth on refuses a caller
	case errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled):
		return false, nil
	}
	return false, err
}

// Access has the roles of each user and the permissions of each role, as sorted texts. It has no
// passwords, because etcd's API does not reveal them.
type Access struct{ Users, Roles map[string][]string }

// Access reads all users and roles. That takes a call for each, so the result may mix states from
// before and after a change. Each of those calls adds an entry to etcd's log, so the last result is
// reused if that log has not grown since. The caller must not change the result.
func (c *Client) Access(ctx context.Context) (Access, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (Access, error) {
		if s.conn.isFlotilla {
			return (&authReader{session: s}).access(ctx)
		}
		return cachedAuthRead(ctx, s, &s.conn.authCache.access, (*authReader).access)
	})
}

func (r *authReader) access(ctx context.Context) (Access, error) {
	return ReadAccess(ctx, func(ctx context.Context, method string, request, into proto.Message) error {
		err := r.countedCall(ctx, method, request, into.(response))
		userGone := method == pb.Auth_UserGet_FullMethodName && errors.Is(err, rpctypes.ErrGRPCUserNotFound)
		if userGone || errors.Is(err, rpctypes.ErrGRPCRoleNotFound) {
			return nil // it was deleted after it was listed
		}
		return err
	})
}

// ReadAccess is like Client.Access, for any server of etcd's Auth service. call sends one request
// to that server, and must be safe for concurrent use.
func ReadAccess(
	ctx context.Context,
	call func(ctx context.Context, method string, request, into proto.Message) error,
) (a Access, err error) {
	var users pb.AuthUserListResponse
	if err := call(ctx, pb.Auth_UserList_FullMethodName, &pb.AuthUserListRequest{}, &users); err != nil {
		return a, err
	}

	var roles pb.AuthRoleListResponse
	if err := call(ctx, pb.Auth_RoleList_FullMethodName, &pb.AuthRoleListRequest{}, &roles); err != nil {
		return a, err
	}

	a.Users, err = describeEach(ctx, users.Users, func(ctx context.Context, name string) ([]string, error) {
		var user pb.AuthUserGetResponse
		err := call(ctx, pb.Auth_UserGet_FullMethodName, &pb.AuthUserGetRequest{Name: name}, &user)
		return user.Roles, err
	})
	if err != nil {
		return a, err
	}

	a.Roles, err = describeEach(
		ctx,
		roles.Roles,
		func(ctx context.Context, name string) (permissions []string, err error) {
			var role pb.AuthRoleGetResponse
			// The role root may do everything, and etcd's versions list that differently. Skip it.
			if name != "root" {
				err = call(ctx, pb.Auth_RoleGet_FullMethodName, &pb.AuthRoleGetRequest{Role: name}, &role)
			}
			for _, p := range role.Perm {
				permissions = append(permissions, fmt.Sprintf("%s %q %q", p.PermType, p.Key, p.RangeEnd))
			}
			return permissions, err
		},
	)
	return a, err
}

// describeEach calls describe for all names in parallel, and returns the sorted results by name.
func describeEach(
	ctx context.Context,
	names []string,
	describe func(context.Context, string) ([]string, error),
) (map[string][]string, error) {
	lists := make([][]string, len(names))
	err := inParallel(ctx, len(names), func(ctx context.Context, i int) (err error) {
		lists[i], err = describe(ctx, names[i])
		return err
	})
	byName := make(map[string][]string, len(names))
	for i, name := range names {
		slices.Sort(lists[i])
		byName[name] = lists[i]
	}
	return byName, err
}
