package main

import (
	"context"
	"fmt"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// userLoads returns the loads of the scenario "width" whose client has logged in. Each has new
// clusters, because it turns authentication on.
func userLoads() []tableLoad {
	value := randomValue(*valueBytes)
	get := getting(key(1))
	put := func(ctx context.Context, c *clientv3.Client, _ int) error { return errorOf(c.Put(ctx, key(1), value)) }
	puts := committing(nil, listOf(128, func(i int) clientv3.Op { return clientv3.OpPut(key(i), value) })...)
	login := func(ctx context.Context, c *clientv3.Client, _ int) error {
		return errorOf(c.Authenticate(ctx, loadUser, loadPassword))
	}
	return []tableLoad{
		repeatedAfter("user-get", "get with a token", 32, 3000, asUser(1, 1, get)),
		repeatedAfter("user-put", "put with a token", 32, 2000, asUser(1, 1, put)),
		repeatedAfter("user-get-roles", "get by a user with 100 roles", 32, 3000, asUser(100, 5, get)),
		repeatedAfter("user-put-roles", "put by a user with 100 roles", 32, 2000, asUser(100, 5, put)),
		repeatedAfter("user-put-rights", "put by a user with 500 rights", 32, 2000, asUser(1, 500, put)),
		repeatedAfter("user-txn-roles", "128 puts by a user with 100 roles", 4, 60, asUser(100, 5, puts)),
		repeatedAfter("user-login", "repeated login", 1, 6, asUser(1, 1, login)),
	}
}

// asUser creates loadUser with so many roles, each with so many rights, and turns authentication
// on. Its operation calls op with that user's client.
func asUser(roles, rights int, op operation) func(context.Context, *cluster) (operation, error) {
	return func(ctx context.Context, c *cluster) (operation, error) {
		if err := fill(ctx, c.root, 100, *valueBytes); err != nil {
			return nil, err
		}
		if _, err := c.root.UserAdd(ctx, loadUser, loadPassword); err != nil {
			return nil, err
		}
		roles := scaledDown(roles)
		for i := range roles {
			role := fmt.Sprint("role-", i)
			prefixes := listOf(scaledDown(rights), func(k int) string { return fmt.Sprintf("/other/%d/%d/", i, k) })
			// Only the very last right is the one that the requests need.
			if i == roles-1 {
				prefixes[len(prefixes)-1] = keyPrefix
			}
			if err := addRole(ctx, c.root, role, prefixes); err != nil {
				return nil, err
			}
		}
		if err := rig.EnableAuth(ctx, c.root, loadPassword); err != nil {
			return nil, err
		}

		user, err := c.Connect(loadUser, loadPassword, rig.Default, c.Endpoints()...)
		if err != nil {
			return nil, err
		}
		c.clients = append(c.clients, user)
		return func(ctx context.Context, _ *clientv3.Client, number int) error { return op(ctx, user, number) }, nil
	}
}

// addRole gives loadUser a new role, which may read and write below the prefixes.
func addRole(ctx context.Context, root *clientv3.Client, role string, prefixes []string) error {
	if _, err := root.RoleAdd(ctx, role); err != nil {
		return err
	}
	err := inParallel(len(prefixes), 20, func(i int) error {
		end := clientv3.GetPrefixRangeEnd(prefixes[i])
		return errorOf(root.RoleGrantPermission(ctx, role, prefixes[i], end, clientv3.PermissionType(clientv3.PermReadWrite)))
	})
	if err != nil {
		return err
	}
	return errorOf(root.UserGrantRole(ctx, loadUser, role))
}
