package backup_test

import (
	"context"
	"errors"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
)

func TestShipsToS3(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server := s3test.Simulate(t)
		c.source.Location = server.Location
		c.startAll()
		g, s, at := c.create("a"), c.nodes[1], server.Location
		check(t, s.Configurer.Configure(t.Context(), catalog.Backup{
			To:          at.URL,
			Endpoint:    at.Endpoint,
			Region:      at.Region,
			Credentials: at.Credentials,
		}))
		await := func(what string, done func() bool) {
			c.retry(func(context.Context, *ship.Shipper) error {
				if !done() {
					return errors.New(what + " does not happen")
				}
				return nil
			})
		}
		shipped := func() bool { return s.Reporter.KeyspaceStatus(g).BehindSeconds == 0 }
		await("the base", shipped)
		server.Fail(s3test.Denied)
		first := c.apply(g, put("k", "1", 0))
		await("the warning", func() bool { return s.Reporter.KeyspaceStatus(g).Error != "" })
		server.Fail(nil)
		second := c.apply(g, put("k", "2", 0))
		await("catching up", shipped)
		c.expect("a", contents.Moment{Time: first.time}, first)
		c.sort()
		c.expect("a", contents.Moment{}, second)
	})
}
