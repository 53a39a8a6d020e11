// Package s3age makes an in-memory S3 server look like a real bucket that has held a backup for a
// long time: it answers slowly, and its listings are long.
//
// Age.Serve stands in front of the server. It delays every request. For a listing, it fetches the
// objects that really exist, adds made-up ones (the "history") to each keyspace's folder, and
// returns the requested page of the result.
package s3age

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// objectsPerDay is how many objects a real backup adds each day to the folder of a busy
	// keyspace.
	objectsPerDay = 48
	// pageKeys is the number of entries on a full page of a listing, as in S3.
	pageKeys = 1000
)

// keyspaceFolder matches the folder that holds a keyspace's objects, which ends with the keyspace's
// name and its group id.
var keyspaceFolder = regexp.MustCompile(`^.*/keyspaces/[^/]+/\d+/`)

// snapshotFolder matches the folder of a group that is not a keyspace.
var snapshotFolder = regexp.MustCompile(`^.*/groups/\d+/`)

// Age says how a bucket behaves.
type Age struct {
	// Days is the length of the made-up history. It is added to each keyspace's folder that has a
	// real object. The made-up objects are named like changes that precede the backup's first full
	// copy of the keyspace. They appear in listings, but cannot be read.
	Days int
	// SnapshotsPerDay gives the folders of the other groups such a history too. A real backup keeps
	// one snapshot a day, and some more of the catalog for each keyspace that was deleted.
	SnapshotsPerDay int
	// PageTime is the delay of each page of a listing, and Latency that of any other request.
	PageTime, Latency time.Duration
	// MarkerTime makes the bucket a versioned one. It is how long a listing of the packs takes to
	// pass the delete markers of one day. Each of the Days up to now has them.
	MarkerTime time.Duration
}

type object struct {
	Key  string
	Size int64
}

type page struct {
	XMLName               xml.Name `xml:"ListBucketResult"`
	IsTruncated           bool
	NextContinuationToken string `xml:",omitempty"`
	Contents              []object
	CommonPrefixes        []struct{ Prefix string }
}

// Serve answers a request with the help of the server s3, as a bucket of age a would.
func (a Age) Serve(w http.ResponseWriter, r *http.Request, s3 http.Handler) {
	query := r.URL.Query()
	if !query.Has("list-type") {
		_ = syncutil.Sleep(r.Context(), a.Latency)
		s3.ServeHTTP(w, r)
		return
	}

	_ = syncutil.Sleep(r.Context(), a.PageTime+a.timeForMarkers(query))
	stored, err := listAll(r, s3)
	if err != nil {
		s3.ServeHTTP(w, r) // Let s3 answer the original request with its own error.
		return
	}
	_ = xml.NewEncoder(w).Encode(a.page(stored, query))
}

// timeForMarkers returns how long a listing takes to pass the delete markers after its start.
func (a Age) timeForMarkers(query url.Values) time.Duration {
	prefix := query.Get("prefix")
	if !strings.HasSuffix(prefix, "/packs/") {
		return 0
	}
	// A pack's name begins with its time. Without a start, the error leaves that at 0.
	startTime, _, _ := strings.Cut(strings.TrimPrefix(startOf(query), prefix), "-")
	millis, _ := strconv.ParseInt(startTime, 10, 64)
	days := time.Since(time.UnixMilli(millis)).Hours() / 24
	return time.Duration(min(max(days, 0), float64(a.Days)) * float64(a.MarkerTime))
}

// startOf returns the key after which the page that query asks for begins.
func startOf(query url.Values) string {
	return cmp.Or(query.Get("continuation-token"), query.Get("start-after"))
}

// listAll returns the objects that s3 really has below the prefix of a request.
func listAll(r *http.Request, s3 http.Handler) (all []object, _ error) {
	query := url.Values{"list-type": {"2"}, "prefix": {r.URL.Query().Get("prefix")}}
	for {
		request, answer := r.Clone(r.Context()), httptest.NewRecorder()
		request.URL.RawQuery = query.Encode()
		s3.ServeHTTP(answer, request)
		var p page
		if err := xml.Unmarshal(answer.Body.Bytes(), &p); err != nil {
			return nil, err
		}
		all = append(all, p.Contents...)
		if !p.IsTruncated {
			return all, nil
		}
		query.Set("continuation-token", p.NextContinuationToken)
	}
}

// page returns the page that query asks for, from a listing of the stored objects and the history.
// stored is sorted by key.
//
// The continuation token is a key, after which the next page begins. It is the last key of this
// page. If the page ends with a subfolder (a common prefix), it is that subfolder followed by "~",
// which sorts after all keys in it.
func (a Age) page(stored []object, query url.Values) (p page) {
	prefix, after := query.Get("prefix"), startOf(query)
	for len(stored) > 0 {
		folder, n := nextFolder(stored)
		objects := stored[:n:n]
		stored = stored[n:]

		coversFolder := folder != "" && strings.HasPrefix(folder, prefix)
		passedFolder := folder+"~" <= after
		showsObjects := query.Get("delimiter") == ""
		if coversFolder && !passedFolder && showsObjects {
			objects = a.withHistory(folder, objects)
		}

		for _, o := range objects {
			if o.Key <= after {
				continue
			}
			if len(p.Contents)+len(p.CommonPrefixes) == pageKeys {
				p.IsTruncated, p.NextContinuationToken = true, after
				return p
			}
			subfolder, _, nested := strings.Cut(o.Key[len(prefix):], "/")
			if nested && query.Get("delimiter") == "/" {
				p.CommonPrefixes = append(p.CommonPrefixes, struct{ Prefix string }{prefix + subfolder + "/"})
				after = prefix + subfolder + "/~"
			} else {
				p.Contents = append(p.Contents, o)
				after = o.Key
			}
		}
	}
	return p
}

// nextFolder returns the group's folder with which stored begins, and how many objects that has.
// If the first object is in no such folder, the result is "" and 1.
func nextFolder(stored []object) (folder string, count int) {
	folder = cmp.Or(keyspaceFolder.FindString(stored[0].Key), snapshotFolder.FindString(stored[0].Key))
	if folder == "" {
		return "", 1
	}
	for count < len(stored) && strings.HasPrefix(stored[count].Key, folder) {
		count++
	}
	return folder, count
}

// withHistory adds the made-up objects of folder to objects, and sorts the result. Their numbers
// begin at a million, so that all have the same number of digits.
func (a Age) withHistory(folder string, objects []object) []object {
	kind, perDay := "changes", objectsPerDay
	if !keyspaceFolder.MatchString(folder) {
		kind, perDay = "snapshot", a.SnapshotsPerDay
	}
	for i := range a.Days * perDay {
		objects = append(objects, object{fmt.Sprintf("%s%s-0-0-0-0-%d", folder, kind, 1e6+i), 1000})
	}
	slices.SortFunc(objects, func(x, y object) int { return cmp.Compare(x.Key, y.Key) })
	return objects
}
