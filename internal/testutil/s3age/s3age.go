// Package s3age makes a server of S3 in memory look like a real bucket that has had a backup for a
// long time: it answers slowly, and its listings are long.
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
	"strings"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// objectsPerDay is how many objects the sorting adds to the folder of a busy keyspace.
	objectsPerDay = 48
	pageKeys      = 1000
)

// groupFolder matches the folder of one group of a keyspace.
var groupFolder = regexp.MustCompile(`^.*/keyspaces/[^/]+/\d+/`)

// Age says how a bucket behaves.
type Age struct {
	// Days of history are listed in each folder of a keyspace that has any object. They are named
	// like changes from before the first base, and cannot be read.
	Days int
	// PageTime is what a page of a listing takes, and Latency what any other request takes.
	PageTime, Latency time.Duration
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

// Serve answers a request as s3 would at that age.
func (a Age) Serve(w http.ResponseWriter, r *http.Request, s3 http.Handler) {
	query := r.URL.Query()
	if !query.Has("list-type") {
		_ = syncutil.Sleep(r.Context(), a.Latency)
		s3.ServeHTTP(w, r)
		return
	}

	_ = syncutil.Sleep(r.Context(), a.PageTime)
	stored, err := listAll(r, s3)
	if err != nil {
		s3.ServeHTTP(w, r) // It refuses this request too.
		return
	}
	_ = xml.NewEncoder(w).Encode(a.page(stored, query))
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

// page returns one page of the stored objects and the history. Its token is the last key, or
// follows all keys of the last common prefix.
func (a Age) page(stored []object, query url.Values) (p page) {
	prefix, after := query.Get("prefix"), query.Get("continuation-token")
	for len(stored) > 0 {
		folder := groupFolder.FindString(stored[0].Key)
		n := 1
		for folder != "" && n < len(stored) && strings.HasPrefix(stored[n].Key, folder) {
			n++
		}
		objects := stored[:n:n]
		stored = stored[n:]
		if folder != "" && strings.HasPrefix(folder, prefix) && folder+"~" > after && query.Get("delimiter") == "" {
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

func (a Age) withHistory(folder string, objects []object) []object {
	for i := range a.Days * objectsPerDay {
		objects = append(objects, object{fmt.Sprintf("%schanges-0-0-0-0-%d", folder, 1e6+i), 1000})
	}
	slices.SortFunc(objects, func(x, y object) int { return cmp.Compare(x.Key, y.Key) })
	return objects
}
