package source

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// Auth is the state of the source's RBAC.
type Auth struct {
	Enabled bool
	// Revision rises with each change of users or roles. Known is false for etcd 3.4, which does not report it.
	Revision uint64
	Known    bool
}

// Auth returns the state of RBAC. etcd answers through its log, at the cost of a write.
func (c *Client) Auth(ctx context.Context) (Auth, error) { return doValue(ctx, c, (*session).auth) }

func (s *session) auth(ctx context.Context) (Auth, error) {
	var r pb.AuthStatusResponse
	if err := s.call(ctx, pb.Auth_AuthStatus_FullMethodName, &pb.AuthStatusRequest{}, &r); KindOf(err) != Unsupported {
		return Auth{Enabled: r.Enabled, Revision: r.AuthRevision, Known: true}, err
	}
	// etcd 3.4 shows that Auth is on by refusing a read without a token. If the certificate may read, only a login tells. That comes
	// second, because etcd logs its failure.
	_, err := s.anonymous().revision(ctx)
	if err == nil && s.conn.secrets.certificate != nil {
		err = s.anonymous().call(ctx, pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{}, &pb.AuthenticateResponse{})
	}
	if KindOf(err) == Credentials || errors.Is(err, rpctypes.ErrGRPCAuthNotEnabled) {
		return Auth{Enabled: KindOf(err) == Credentials}, nil
	}
	return Auth{}, err
}

// Access has the roles of each user and the permissions of each role, as sorted texts. The API does not show passwords.
type Access struct{ Users, Roles map[string][]string }

// Access reads all users and roles. That takes a call for each, so the result may mix states from before and after a change.
func (c *Client) Access(ctx context.Context) (Access, error) {
	return ReadAccess(ctx, func(ctx context.Context, method string, request, into proto.Message) error {
		return c.do(ctx, func(s *session) error {
			err := s.call(ctx, method, request, into.(response))
			if method == pb.Auth_UserGet_FullMethodName && errors.Is(err, rpctypes.ErrGRPCUserNotFound) || errors.Is(err, rpctypes.ErrGRPCRoleNotFound) {
				return nil // it was deleted after it was listed
			}
			return err
		})
	})
}

// ReadAccess is Client.Access for anything that answers the calls of etcd's Auth service. call must be safe for concurrent use.
func ReadAccess(ctx context.Context, call func(ctx context.Context, method string, request, into proto.Message) error) (a Access, err error) {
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
	a.Roles, err = describeEach(ctx, roles.Roles, func(ctx context.Context, name string) (permissions []string, err error) {
		var role pb.AuthRoleGetResponse
		if name != "root" { // it may do everything, and the versions of etcd list that differently
			err = call(ctx, pb.Auth_RoleGet_FullMethodName, &pb.AuthRoleGetRequest{Role: name}, &role)
		}
		for _, p := range role.Perm {
			permissions = append(permissions, fmt.Sprintf("%s %q %q", p.PermType, p.Key, p.RangeEnd))
		}
		return permissions, err
	})
	return a, err
}

func describeEach(ctx context.Context, names []string, describe func(context.Context, string) ([]string, error)) (map[string][]string, error) {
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
