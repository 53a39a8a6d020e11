package backup_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/storage"
)

// versionedRig serves a bucket whose noncurrent versions a test can expire.
type versionedRig struct {
	*s3test.Server
	healthy http.Handler
}

func (v *versionedRig) send(method, target, body string) {
	request := httptest.NewRequest(method, "/"+s3test.Bucket+target, strings.NewReader(body))
	v.healthy.ServeHTTP(httptest.NewRecorder(), request)
}

// shipToVersionedBucket starts a cluster whose backup goes to a versioned bucket.
func (c *cluster) shipToVersionedBucket() *versionedRig {
	v := &versionedRig{Server: s3test.Simulate(c.t)}
	found := make(chan http.Handler, 1)
	v.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
		select {
		case found <- healthy:
		default:
		}
		healthy.ServeHTTP(w, r)
	})
	at := v.Location
	c.source.Location = at
	c.startAll()
	to := catalog.Backup{To: at.URL, Endpoint: at.Endpoint, Region: at.Region, Credentials: at.Credentials}
	check(c.t, c.nodes[1].Configurer.Configure(c.t.Context(), to))
	v.healthy = <-found
	v.send("PUT", "?versioning", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
	return v
}

func TestOldVersionsAreFoundUntilTheyExpire(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server := c.shipToVersionedBucket()
		gone, busy := c.create("gone"), c.create("busy")
		ship := func(g flotilla.GroupID) {
			c.apply(g, put("k", "v", 0))
			c.retry(func(_ context.Context, s *ship.Shipper) error {
				if s.Reporter.KeyspaceStatus(g).BehindSeconds > 0 {
					return errors.New("the backup is behind")
				}
				return nil
			})
			c.wait(2 * contents.ShipInterval)
		}
		ship(gone)
		ship(gone)
		c.sort()
		check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "gone"))
		c.wait(2 * contents.ShipInterval)
		r := c.reader()
		_, err := r.Purge(t.Context(), []flotilla.GroupID{gone})
		check(t, err)
		if keeps, err := r.KeepsVersions(t.Context()); !keeps || err != nil {
			t.Fatalf("the bucket keeps versions: %t, %v", keeps, err)
		}

		query := read.VersionQuery{
			Names:   []string{"gone"},
			Selects: func(_ string, id flotilla.GroupID) bool { return id == gone },
			GoneBy:  time.Now(),
		}
		wantFolders := func(when string, want int) {
			t.Helper()
			if found, err := r.OldVersions(t.Context(), query); len(found.Folders) != want || err != nil {
				t.Fatalf("%s: %+v, %v", when, found, err)
			}
		}
		expire := func(folder string) {
			versioner := contents.WithoutRetries(r.Stored().Bucket).(storage.Versioner)
			for v, err := range versioner.NoncurrentVersions(t.Context(), r.Timeline()+folder) {
				check(t, err)
				server.send("DELETE", "/prefix/"+v.Key+"?versionId="+url.QueryEscape(v.ID), "")
			}
		}
		wantFolders("after the purge", 2)
		expire("/keyspaces/")
		wantFolders("with only the packs that a sorting has deleted", 1)

		server.Fail(s3test.Denied)
		if _, err := r.OldVersions(t.Context(), query); err == nil {
			t.Error("a bucket that refuses the listing counts as clean")
		}
		server.Fail(nil)

		c.sort()
		expire("/")
		ship(busy)
		c.sort()
		wantFolders("with only another tenant's versions", 0)
	})
}
