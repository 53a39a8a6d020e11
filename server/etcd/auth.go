package etcd

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla/mvcc/mvccwire"
)

// authMethods are those of an etcd whose authentication is off and stays off.
func authMethods() []method {
	methods := []method{
		{
			name: pb.Auth_AuthStatus_FullMethodName, paths: []string{"/v3/auth/status"},
			request: &pb.AuthStatusRequest{}, response: &pb.AuthStatusResponse{}, unary: (*call).authStatus,
		},
		{ // after this error, a client with a password goes on without it
			name: pb.Auth_Authenticate_FullMethodName, paths: []string{"/v3/auth/authenticate"}, request: &pb.AuthenticateRequest{},
			unary: func(*call, []byte) (encoded, error) { return nil, rpctypes.ErrGRPCAuthNotEnabled },
		},
	}
	for name, path := range map[string]string{
		"AuthEnable": "enable", "AuthDisable": "disable",
		"UserAdd": "user/add", "UserGet": "user/get", "UserList": "user/list", "UserDelete": "user/delete",
		"UserChangePassword": "user/changepw", "UserGrantRole": "user/grant", "UserRevokeRole": "user/revoke",
		"RoleAdd": "role/add", "RoleGet": "role/get", "RoleList": "role/list", "RoleDelete": "role/delete",
		"RoleGrantPermission": "role/grant", "RoleRevokePermission": "role/revoke",
	} {
		methods = append(methods, method{
			name: "/etcdserverpb.Auth/" + name, paths: []string{"/v3/auth/" + path}, request: &emptypb.Empty{},
			unary: refuse("certificates take the place of users and roles: use `flotilla cert client --keyspace NAME`"),
		})
	}
	return methods
}

func (c *call) authStatus([]byte) (encoded, error) {
	answer, err := c.query(mvccwire.OpSummary, nil)
	if err != nil {
		return nil, err
	}
	return encode(&pb.AuthStatusResponse{Header: c.header(answer.Revision), AuthRevision: 1})
}
