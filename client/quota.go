package client

import (
	"context"
	"errors"

	"flotilla/internal/admin/ops"
)

// ForceKeyspaceQuota is like SetKeyspaceQuota, but also lowers the quota below the keyspace's size,
// which SetKeyspaceQuota refuses as unsafe. The keyspace then refuses puts.
func (c *Client) ForceKeyspaceQuota(ctx context.Context, name string, bytes int64) error {
	_, err := ops.ForceQuota.Call(ctx, c, ops.QuotaRequest{Keyspace: name, Quota: bytes})
	if e, failed := errors.AsType[*Error](err); failed {
		return aboutKeyspace(name, e)
	}
	return err
}
