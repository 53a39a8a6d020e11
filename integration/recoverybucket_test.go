//go:build e2e && long

package integration

import (
	"context"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"flotilla/internal/testutil/s3age"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

var (
	recoveryDays     = flag.Int("recovery-days", 30, "days of history in the S3 server of TestOneCommandRecoversAll")
	recoveryPageTime = flag.Duration("recovery-page-time", 100*time.Millisecond, "its time for a page of a listing")
	recoveryLatency  = flag.Duration("recovery-latency", 10*time.Millisecond, "its time for any other request")
)

const oldBucketName = "backups"

// oldBucket is an S3 server on loopback. It is quick and has no history while a test sets up its
// backup, and becomes slow and old with growOld.
type oldBucket struct {
	t     *testing.T
	store *s3mem.Backend
	// forCluster is the location for the nodes and the commands. forTest leads to the same objects,
	// but never grows old, and its requests are not counted.
	forCluster, forTest bucket.Location
	isOld               atomic.Bool
	// pages counts the requests for a page of a listing, and others all other requests.
	pages, others atomic.Int64
	// wholeListings counts the listings of the packs from their beginning.
	wholeListings atomic.Int64
	// markerTime is s3age.Age.MarkerTime. Set it before growOld.
	markerTime time.Duration
	// downloads counts all downloads, and packDownloads those from packs.
	downloads, packDownloads downloadCount
}

type downloadCount struct{ requests, bytes atomic.Int64 }

// countingResponse adds the size of a response to a count.
type countingResponse struct {
	http.ResponseWriter
	bytes *atomic.Int64
}

func (w countingResponse) Write(b []byte) (int, error) {
	w.bytes.Add(int64(len(b)))
	return w.ResponseWriter.Write(b)
}

// add counts a download, whose response must then be written to the result.
func (c *downloadCount) add(w http.ResponseWriter) http.ResponseWriter {
	c.requests.Add(1)
	return countingResponse{w, &c.bytes}
}

func (c *downloadCount) String() string {
	return fmt.Sprintf("%d downloads of %.2f MiB", c.requests.Load(), float64(c.bytes.Load())/(1<<20))
}

// startOldBucket starts the server. It sets the variables through which the processes that start
// later get its certificate and a key, so the test cannot be parallel.
func startOldBucket(t *testing.T) *oldBucket {
	b := &oldBucket{t: t, store: s3mem.New()}
	must(t, b.store.CreateBucket(oldBucketName))
	s3 := gofakes3.New(b.store).Server()
	aging := httptest.NewTLSServer(b.aging(s3))
	t.Cleanup(aging.Close)
	plain := httptest.NewServer(s3)
	t.Cleanup(plain.Close)
	b.forCluster = bucket.Location{URL: "s3://" + oldBucketName, Endpoint: aging.URL, Region: "test"}
	b.forTest = b.forCluster
	b.forTest.Endpoint = plain.URL

	bundle := filepath.Join(t.TempDir(), "ca.crt")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: aging.Certificate().Raw})
	must(t, os.WriteFile(bundle, certificate, 0o600))
	t.Setenv("AWS_CA_BUNDLE", bundle)
	t.Setenv("AWS_ACCESS_KEY_ID", "trial")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "trial")
	t.Setenv("AWS_SESSION_TOKEN", "")
	return b
}

// aging returns a handler that passes requests to s3. Once the bucket is old, it also counts and
// delays them, and adds the history.
func (b *oldBucket) aging(s3 http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !b.isOld.Load() {
			s3.ServeHTTP(w, r)
			return
		}

		query := r.URL.Query()
		isListing := query.Has("list-type")
		if isListing {
			b.pages.Add(1)
		} else {
			b.others.Add(1)
		}
		hasStart := query.Has("start-after") || query.Has("continuation-token")
		if strings.HasSuffix(query.Get("prefix"), "/packs/") && !hasStart {
			b.wholeListings.Add(1)
		}
		if r.Method == http.MethodGet && !isListing {
			w = b.downloads.add(w)
			if strings.Contains(r.URL.Path, "/packs/") {
				w = b.packDownloads.add(w)
			}
		}
		age := s3age.Age{
			Days:       *recoveryDays,
			PageTime:   *recoveryPageTime,
			Latency:    *recoveryLatency,
			MarkerTime: b.markerTime,
		}
		age.Serve(w, r, s3)
	}
}

func (b *oldBucket) growOld() { b.isOld.Store(true) }

// logRequests prints how many requests the old bucket has got since the last call.
func (b *oldBucket) logRequests(when string) {
	b.t.Logf("          %s: %d pages of listings, and %d other requests", when, b.pages.Swap(0), b.others.Swap(0))
}

// checkSorted returns nil if each of the tenants has a folder with an object, and no pack is left.
// Only such a folder gets a history.
func (b *oldBucket) checkSorted(tenants []*witness) error {
	objects, err := b.store.ListBucket(oldBucketName, nil, gofakes3.ListBucketPage{})
	if err != nil {
		return err
	}

	hasFolder := map[string]bool{}
	for _, o := range objects.Contents {
		if strings.Contains(o.Key, "/packs/") {
			return fmt.Errorf("%s is not sorted", o.Key)
		}
		_, below, _ := strings.Cut(o.Key, "/keyspaces/")
		name, _, _ := strings.Cut(below, "/")
		hasFolder[name] = true
	}
	i := slices.IndexFunc(tenants, func(w *witness) bool { return !hasFolder[w.name] })
	if i >= 0 {
		return fmt.Errorf("%s has no folder", tenants[i].name)
	}
	return nil
}

// backUpTo backs the tenants up to s3, and waits until the backup is sorted into their folders.
// The first sorting normally comes after five minutes, so the retention is short until then.
func (l *loss) backUpTo(s3 *oldBucket) {
	l.bucket = s3.forTest
	l.configureBackup(s3.flags(backup.MinKeep)...)
	l.awaitShipped(l.tenants)
	l.await("the backup is sorted", func(context.Context) error { return s3.checkSorted(l.tenants) })
	l.configureBackup(s3.flags(backup.DefaultKeep)...)
}

// flags returns the flags of `backup configure` for this bucket.
func (b *oldBucket) flags(keep time.Duration) []string {
	at := b.forCluster
	return []string{"--to", at.URL, "--s3-endpoint", at.Endpoint, "--s3-region", at.Region, "--keep", keep.String()}
}

// addNewcomer creates one more tenant at the nodes that will be lost, and waits until the backup
// has a catalog with it.
func (l *loss) addNewcomer() {
	w := l.addWitness("newcomer")
	l.withoutQuorum = append(l.withoutQuorum, w)
	l.admin("keyspace", "create", w.name)
	must(l.t, w.connect(l.nodes[l.gone[0]-1].Addr))
	l.each([]*witness{w}, (*witness).furnish)
	l.await("the backup has the later catalog", func(ctx context.Context) error { return l.checkSaved(ctx, w.name) })
}

// checkSaved returns nil if the newest catalog in the backup has the keyspace.
func (l *loss) checkSaved(ctx context.Context, keyspace string) error {
	reader, err := backup.Open(ctx, backup.Source{Location: l.bucket, IdentityFiles: []string{l.identity}})
	if err != nil {
		return err
	}
	defer reader.Close()
	saved, err := reader.NewestCatalog(ctx)
	if err != nil {
		return err
	}
	if _, found := saved.Keyspace(keyspace); !found {
		return errors.New("it lacks " + keyspace)
	}
	return nil
}
