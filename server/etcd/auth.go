package etcd

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/types/known/emptypb"
)

// authRefusals are the methods that manage users and roles. Authentication is off and stays off.
func authRefusals() (methods []method) {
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
	summary, err := c.summary(false)
	if err != nil {
		return nil, err
	}
	return encode(&pb.AuthStatusResponse{Header: c.header(summary.Revision), AuthRevision: 1})
}

// authenticate fails with the error after which a client with a password goes on without it.
func (*call) authenticate([]byte) (encoded, error) { return nil, rpctypes.ErrGRPCAuthNotEnabled }
