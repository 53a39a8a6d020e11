package backup_test

import (
	"context"
	"testing"

	"flotilla"
	"flotilla/internal/node"
	"flotilla/server/backup"
)

func TestMain(m *testing.M) {
	backup.RunTests(m, func(ctx context.Context, cfg flotilla.Config) (*backup.Shipper, func() error, error) {
		n, err := node.Start(ctx, node.Config{Host: cfg})
		if err != nil {
			return nil, nil, err
		}
		return n.Shipper(), n.Kill, nil
	})
}
