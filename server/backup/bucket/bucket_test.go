package bucket_test

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/minio/minio-go/v7"

	"flotilla/internal/testutil/s3test"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup/bucket"
)

var (
	realEndpoint = flag.String(
		"s3-endpoint",
		"",
		"also test the contract at this `URL`, in its bucket "+s3test.Bucket+"; objects stay there",
	)
	realCredentials = flag.String("s3-credentials", "", "the `FILE` with the key for -s3-endpoint")
)

// minPart is the smallest part that S3 accepts.
const minPart = 5 << 20

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	minio.DefaultRetryUnit = time.Microsecond
	m.Run()
}

var must = testenv.Must

func wantError(t *testing.T, what string, err error, text string) {
	t.Helper()
	if err == nil || errors.Is(err, bucket.ErrMissing) || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %v, want an error with %q", what, err, text)
	}
}

func open(t *testing.T, l bucket.Location) bucket.Bucket {
	t.Helper()
	b, err := bucket.Open(l, nil)
	must(t, err)
	t.Cleanup(b.Close)
	must(t, bucket.Prepare(b))
	return b
}

// eachKind runs a test of the contract.
func eachKind(t *testing.T, test func(*testing.T, bucket.Bucket)) {
	t.Run("directory", func(t *testing.T) {
		test(t, open(t, bucket.Location{URL: filepath.Join(t.TempDir(), "new", "backups")}))
	})
	t.Run("s3", func(t *testing.T) { test(t, open(t, s3test.Start(t).Location)) })
	if *realEndpoint != "" {
		url := fmt.Sprintf("s3://%s/test-%x", s3test.Bucket, rand.Uint64())
		t.Run("real", func(t *testing.T) {
			test(t, open(t, bucket.Location{URL: url, Endpoint: *realEndpoint, Credentials: *realCredentials}))
		})
	}
}

// put stores objects whose contents are their keys.
func put(t *testing.T, b bucket.Bucket, keys ...string) {
	t.Helper()
	for _, key := range keys {
		must(t, b.Put(t.Context(), key, strings.NewReader(key)))
	}
}

func get(ctx context.Context, b bucket.Bucket, key string, offset, length int64) (string, error) {
	body, err := b.Get(ctx, key, offset, length)
	if err != nil {
		return "", err
	}
	defer body.Close()
	content, err := io.ReadAll(body)
	return string(content), err
}

func list(ctx context.Context, b bucket.Bucket, folder string) (keys []string, last error) {
	for o, err := range b.List(ctx, folder) {
		if last != nil {
			panic("the listing goes on after an error")
		} else {
			last = err
			if err == nil {
				keys = append(keys, o.Key)
			}
		}
	}
	return keys, last
}

func wantKeys(t *testing.T, b bucket.Bucket, folder string, want ...string) {
	t.Helper()
	if got, err := list(t.Context(), b, folder); err != nil || !slices.Equal(got, want) {
		t.Errorf("%s has %d objects %.20q (%v), want %d", folder, len(got), got[:min(len(got), 9)], err, len(want))
	}
}

// calls has each method, about the object f/a.
var calls = map[string]func(context.Context, bucket.Bucket) error{
	"put":    func(ctx context.Context, b bucket.Bucket) error { return b.Put(ctx, "f/a", strings.NewReader("f/a")) },
	"delete": func(ctx context.Context, b bucket.Bucket) error { return b.Delete(ctx, []string{"f/a"}) },
	"get": func(ctx context.Context, b bucket.Bucket) error {
		_, err := get(ctx, b, "f/a", 0, 3)
		return err
	},
	"list": func(ctx context.Context, b bucket.Bucket) error {
		_, err := list(ctx, b, "f/")
		return err
	},
}

func noise(n int) []byte {
	content := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	return content
}

// manyKeys fill more than a page.
func manyKeys() (keys []string) {
	for i := range 1003 {
		keys = append(keys, fmt.Sprintf("f/%04d", i))
	}
	return keys
}

func TestGetReturnsRanges(t *testing.T) {
	eachKind(t, func(t *testing.T, b bucket.Bucket) {
		put(t, b, "f/a")
		must(t, b.Put(t.Context(), "f/a", strings.NewReader("0123456789")))
		must(t, b.Put(t.Context(), "f/empty", strings.NewReader("")))
		for _, c := range []struct {
			key            string
			offset, length int64
			want           string
		}{
			{"f/a", 0, 10, "0123456789"},
			{"f/a", 0, 1, "0"},
			{"f/a", 3, 4, "3456"},
			{"f/a", 9, 1, "9"},
			{"f/a", 7, 99, "789"},
			{"f/a", 10, 1, ""},
			{"f/a", 99, 1, ""},
			{"f/empty", 0, 1, ""},
		} {
			if got, err := get(t.Context(), b, c.key, c.offset, c.length); got != c.want || err != nil {
				t.Errorf("%v: got %q, %v", c, got, err)
			}
		}
		if _, err := b.Get(t.Context(), "f/none", 0, 1); !errors.Is(err, bucket.ErrMissing) {
			t.Errorf("a missing object: %v", err)
		}
	})
}

func TestListAndDelete(t *testing.T) {
	eachKind(t, func(t *testing.T, b bucket.Bucket) {
		const odd = "f/c +%41&<ü>"
		put(t, b, odd, "f/b/x/2", "f/a", "f/b/x/1", "fx/a")
		wantKeys(t, b, "f/", "f/a", "f/b/x/1", "f/b/x/2", odd)
		wantKeys(t, b, "none/")
		for o, err := range b.List(t.Context(), "f/b/") {
			if o != (bucket.Object{Key: "f/b/x/1", Size: 7}) || err != nil {
				t.Errorf("the first object is %v, %v", o, err)
			}
			break
		}
		must(t, b.Delete(t.Context(), nil))
		must(t, b.Delete(t.Context(), []string{"f/none", "f/b/x/1", odd, odd}))
		wantKeys(t, b, "f/", "f/a", "f/b/x/2")
	})
}

func TestMoreObjectsThanAPage(t *testing.T) {
	eachKind(t, func(t *testing.T, b bucket.Bucket) {
		keys := manyKeys()
		put(t, b, keys...)
		wantKeys(t, b, "f/", keys...)
		must(t, b.Delete(t.Context(), keys[1:]))
		wantKeys(t, b, "f/", keys[0])
	})
}

func TestLargeObjects(t *testing.T) {
	eachKind(t, func(t *testing.T, b bucket.Bucket) {
		bucket.SetPartBytes(b, minPart)
		for _, size := range []int{minPart, 2*minPart + 1} {
			content := noise(size)
			must(t, b.Put(t.Context(), "f/a", bytes.NewReader(content)))
			if got, err := get(t.Context(), b, "f/a", 0, 3*minPart); got != string(content) || err != nil {
				t.Errorf("got %d other bytes for %d, %v", len(got), size, err)
			}
		}
	})
}

func TestFailingReaderStoresNothing(t *testing.T) {
	eachKind(t, func(t *testing.T, b bucket.Bucket) {
		bucket.SetPartBytes(b, 100) // only completing an upload checks the size
		put(t, b, "f/old")
		for _, size := range []int{0, 10, 100, 250} {
			for _, key := range []string{"f/old", "f/new"} {
				r := io.MultiReader(bytes.NewReader(noise(size)), iotest.ErrReader(io.ErrUnexpectedEOF))
				if err := b.Put(t.Context(), key, r); !errors.Is(err, io.ErrUnexpectedEOF) {
					t.Errorf("after %d bytes: %v", size, err)
				}
			}
		}
		wantKeys(t, b, "f/", "f/old")
		if got, err := get(t.Context(), b, "f/old", 0, 999); got != "f/old" {
			t.Errorf("the old object is %q, %v", got, err)
		}
	})
}

func TestEndedContextFailsEveryCall(t *testing.T) {
	eachKind(t, func(t *testing.T, b bucket.Bucket) {
		put(t, b, "f/a")
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		for name, call := range calls {
			if err := call(ctx, b); !errors.Is(err, context.Canceled) {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

func TestUnmountedDirectoryIsNoEmptyBackup(t *testing.T) {
	root := filepath.Join(t.TempDir(), "mount")
	b := open(t, bucket.Location{URL: root})
	put(t, b, "f/a")
	must(t, os.Rename(root, root+".volume"))
	for name, call := range calls {
		wantError(t, name+" without a mount point", call(t.Context(), b), root)
	}
	must(t, os.Mkdir(root, 0o700))
	for name, call := range calls {
		wantError(t, name, call(t.Context(), b), "mounted")
	}
	must(t, os.Remove(root)) // it is still empty

	must(t, os.Remove(filepath.Join(root+".volume", ".partial")))
	must(t, os.Rename(root+".volume", root))
	wantKeys(t, b, "f/", "f/a") // a copy without empty folders can be read
}

// readerFunc is an empty object, whose function runs while Put reads it.
type readerFunc func()

func (f readerFunc) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// Folders in a bare mount point would make every object look lost, and not merely out of reach.
func TestVolumeThatGoesDuringAPutLeavesNoFolders(t *testing.T) {
	for _, hasMountPoint := range []bool{true, false} {
		root := filepath.Join(t.TempDir(), "mount")
		b := open(t, bucket.Location{URL: root})
		unmount := readerFunc(func() {
			must(t, os.Rename(root, root+".volume"))
			if hasMountPoint {
				must(t, os.Mkdir(root, 0o700))
			}
		})
		wantError(t, "put", b.Put(t.Context(), "c/f/life/a", unmount), root)
		left, err := os.ReadDir(root)
		if len(left) > 0 || (err == nil) != hasMountPoint {
			t.Errorf("mount point %t: the put has left %v, and reading that gives %v", hasMountPoint, left, err)
		}
	}
}

func TestDirectoryRemovesLeftovers(t *testing.T) {
	root := t.TempDir()
	b := open(t, bucket.Location{URL: root})
	put(t, b, "c/f/life/a")
	wantError(t, "put", b.Put(t.Context(), "c/f/b", iotest.ErrReader(io.ErrClosedPipe)), "closed pipe")
	old := filepath.Join(root, ".partial", "old")
	young := filepath.Join(root, ".partial", "young")
	must(t, errors.Join(
		os.WriteFile(old, nil, 0o600),
		os.WriteFile(young, nil, 0o600),
		os.Chtimes(old, time.Time{}, time.Now().Add(-25*time.Hour)),
	))
	must(t, b.Delete(t.Context(), []string{"c/f/life/a"}))
	partial, _ := filepath.Glob(filepath.Join(root, ".partial", "*"))
	folders, err := os.ReadDir(filepath.Join(root, "c", "f"))
	if !slices.Equal(partial, []string{young}) || len(folders) > 0 || err != nil {
		t.Errorf("left are %q and %v, %v", partial, folders, err)
	}
}

func TestOpenRefusesWithoutQuotingPasswords(t *testing.T) {
	const endpoint = "http://127.0.0.1:1"
	t.Setenv("AWS_ACCESS_KEY_ID", s3test.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3test.Secret)
	for _, l := range []bucket.Location{
		{},
		{URL: "relative"},
		{URL: "https://id:hunter2@127.0.0.1/backups"},
		{URL: t.TempDir(), Region: "r"},
		{URL: "s3://", Endpoint: endpoint},
		{URL: "s3://id:hunter2@backups/p", Endpoint: endpoint},
		{URL: "s3://backups", Endpoint: "127.0.0.1:1"},
		{URL: "s3://backups", Endpoint: endpoint + "/backups"},
		{URL: "s3://backups", Endpoint: "http://id:hunter2@127.0.0.1:1"},
		{URL: "s3://backups", Endpoint: "http://"},
		{URL: "s3://backups", Endpoint: endpoint, Credentials: filepath.Join(t.TempDir(), "none")},
	} {
		_, err := bucket.Open(l, nil)
		if !errors.Is(err, bucket.ErrLocation) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%+v: %v", l, err)
		}
	}
}
