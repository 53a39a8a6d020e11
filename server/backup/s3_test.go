package backup

import (
	"context"
	"errors"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/server/backup/internal/s3test"
)

// This runs on the real clock, because the server has real sockets.
func TestShipsToS3(t *testing.T) {
	server, c := s3test.Start(t), newCluster(t, 1)
	defer c.killAll()
	c.source.Location = server.Location
	c.change = func(cfg *flotilla.Config) {
		cfg.Heartbeat, cfg.ElectionTimeout = 50*time.Millisecond, 500*time.Millisecond
	}
	c.startAll()
	g, s, at := c.create("a"), c.nodes[1], server.Location
	check(t, s.Configure(t.Context(), catalog.Backup{To: at.URL, Endpoint: at.Endpoint, Region: at.Region, Credentials: at.Credentials}))
	await := func(what string, done func() bool) {
		c.retry(func(context.Context, *Shipper) error {
			if !done() {
				return errors.New(what + " does not happen")
			}
			return nil
		})
	}
	shipped := func() bool { return s.figures(g).BehindSeconds == 0 }
	await("the base", shipped)
	server.Fail(s3test.Denied)
	first := c.apply(g, put("k", "1", 0))
	await("the warning", func() bool { return s.figures(g).Error != "" })
	server.Fail(nil)
	second := c.apply(g, put("k", "2", 0))
	await("catching up", shipped)
	c.expect("a", Moment{Time: first.time}, first)
	c.sort()
	c.expect("a", Moment{}, second)
}
