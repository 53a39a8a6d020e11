package bucket_test

import (
	"fmt"
	"net/http"
	"testing"

	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/storage"
)

func openVersioner(t *testing.T, fault s3test.Fault) storage.Versioner {
	server := s3test.Start(t)
	server.Fail(fault)
	b, err := bucket.Open(server.Location, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	return b.(storage.Versioner)
}

func TestVersioningShowsWithoutTheRightToReadIt(t *testing.T) {
	for _, want := range []bool{false, true} {
		b := openVersioner(t, func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
			switch query := r.URL.Query(); {
			case query.Has("versioning"):
				s3test.Denied(w, r, healthy)
			case query.Has("delete") && want:
				fmt.Fprint(w, "<DeleteResult><Deleted><Key>prefix/probe</Key>"+
					"<DeleteMarker>true</DeleteMarker></Deleted></DeleteResult>")
			default:
				healthy.ServeHTTP(w, r)
			}
		})
		if got, err := b.KeepsVersions(t.Context(), "probe"); got != want || err != nil {
			t.Errorf("KeepsVersions = %t, %v, want %t", got, err, want)
		}
	}
}

func TestOnlyARuleThatSparesNoVersionCounts(t *testing.T) {
	const week = "<NoncurrentDays>7</NoncurrentDays>"
	for _, c := range []struct {
		filter, expiration string
		want               int
	}{
		{"", week, 7},
		{"<Prefix>prefix/</Prefix>", week, 7},
		{"<Prefix>prefix/life/packs/1</Prefix>", week, 0},
		{"<ObjectSizeGreaterThan>100</ObjectSizeGreaterThan>", week, 0},
		{"", week + "<NewerNoncurrentVersions>1</NewerNoncurrentVersions>", 0},
	} {
		rules := fmt.Sprintf("<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter>%s</Filter>"+
			"<NoncurrentVersionExpiration>%s</NoncurrentVersionExpiration></Rule></LifecycleConfiguration>",
			c.filter, c.expiration)
		b := openVersioner(t, s3test.Answer(http.StatusOK, rules))
		if got, err := b.NoncurrentDays(t.Context(), "life/packs/"); got != c.want || err != nil {
			t.Errorf("%+v: %d days, %v", c, got, err)
		}
	}
}

// An operator may vouch for versions that cannot be listed, but not for those that a repeat lists.
func TestOnlyAFailingServerIsAnOutage(t *testing.T) {
	for status, want := range map[int]bool{
		http.StatusInternalServerError: true,
		http.StatusForbidden:           false,
		http.StatusNotImplemented:      false,
	} {
		b := openVersioner(t, func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
			if r.URL.Query().Has("versions") {
				w.WriteHeader(status)
			} else {
				healthy.ServeHTTP(w, r)
			}
		})
		var failure error
		for _, err := range b.NoncurrentVersions(t.Context(), "packs/") {
			failure = err
		}
		if failure == nil || bucket.IsOutage(failure) != want {
			t.Errorf("the status %d gives %v, want an outage: %t", status, failure, want)
		}
	}
}
