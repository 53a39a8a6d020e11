package s3test

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7/pkg/lifecycle"
)

const (
	day = 24 * time.Hour
	// minTransitionBytes is the size below which S3 moves no object to another storage class,
	// unless a rule filters by size.
	minTransitionBytes = 128 << 10
	standard           = "STANDARD"
	tiering            = "INTELLIGENT_TIERING"
)

// Lifecycle adds S3's lifecycle rules, storage classes and object versions to the test server,
// which has none of them.
//
// In S3, a lifecycle rule deletes an object of a certain age (expiration), or moves it to another
// storage class (transition). An object in an archival class cannot be read until it is restored. A
// versioned bucket keeps a deleted or overwritten object as a "noncurrent" version, and records a
// deletion as a "delete marker".
//
// Lifecycle sits in front of the server, which this file calls the healthy handler. It passes
// requests on, and notes the size, class and age of each object. It knows only the objects that
// were stored through Serve, so install Serve before storing any:
//
//	l := &s3test.Lifecycle{Rules: rules}
//	server.Fail(l.Serve)
//
// Time is counted in days, and advances only when a test calls Pass, which also applies the rules.
// Set the fields while no request is under way.
type Lifecycle struct {
	Rules []lifecycle.Rule
	// Versioned makes deleting and overwriting leave noncurrent versions. Their content is
	// not kept.
	Versioned bool
	// ArchiveTierDays is the number of days without a read after which an object of the class
	// INTELLIGENT_TIERING is archived. 0 means never.
	ArchiveTierDays int
	// HideRules makes requests for the rules fail as denied.
	HideRules bool

	mu      sync.Mutex
	healthy http.Handler
	today   int
	// versions has the versions of each key, oldest first. uploads has the unfinished multipart
	// uploads, by id.
	versions map[string][]*version
	uploads  map[string]*upload
}

// version is a version of an object, or a delete marker. Its days are values of Lifecycle.today.
type version struct {
	isMarker                              bool
	size                                  int64
	class                                 string
	storedDay, lastReadDay, noncurrentDay int
	// restored says that an archived object has a readable copy.
	restored bool
}

type upload struct {
	key   string
	began int
	size  int64
}

var (
	contentsElement = regexp.MustCompile(`(?s)<Contents>.*?</Contents>`)
	keyElement      = regexp.MustCompile(`<Key>(.*?)</Key>`)
	uploadIDElement = regexp.MustCompile(`<UploadId>(.*?)</UploadId>`)
	classOrTime     = regexp.MustCompile(`<(StorageClass|LastModified)>.*?</(StorageClass|LastModified)>`)
)

// Serve handles a request in the server's place, and has the type Fault. healthy is the server's
// normal handler.
func (l *Lifecycle) Serve(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		// Cut closes the connection by panicking, so it does not return.
		Cut(w, r, healthy)
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	answer := httptest.NewRecorder()
	l.answer(answer, r, body, healthy)
	maps.Copy(w.Header(), answer.Header())
	w.WriteHeader(answer.Code)
	_, _ = w.Write(answer.Body.Bytes()) // The client may have left.
}

// answer writes the response to r. It serves requests for the rules and refuses reads of archived
// objects itself, and passes all other requests to healthy.
func (l *Lifecycle) answer(w *httptest.ResponseRecorder, r *http.Request, body []byte, healthy http.Handler) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.healthy == nil {
		l.healthy, l.versions, l.uploads = healthy, map[string][]*version{}, map[string]*upload{}
	}

	key := strings.TrimPrefix(r.URL.Path, "/"+Bucket+"/")
	current := l.current(key)
	switch asksForRules := r.URL.Query().Has("lifecycle"); {
	case asksForRules && l.HideRules:
		Denied(w, r, healthy)
	case asksForRules && len(l.Rules) == 0:
		Refuse(http.StatusNotFound, "NoSuchLifecycleConfiguration")(w, r, healthy)
	case asksForRules:
		// A recorder does not fail.
		_ = xml.NewEncoder(w).Encode(lifecycle.Configuration{Rules: l.Rules})
	case r.Method == http.MethodGet && current != nil && l.isArchived(current):
		Refuse(http.StatusForbidden, "InvalidObjectState")(w, r, healthy)
	default:
		healthy.ServeHTTP(w, r)
		if w.Code < http.StatusMultipleChoices {
			l.recordEffect(w, r, key, body)
		}
	}
}

// recordEffect records the effect of a request that has succeeded. If the request is a listing,
// recordEffect adds the storage classes to the response instead.
func (l *Lifecycle) recordEffect(w *httptest.ResponseRecorder, r *http.Request, key string, body []byte) {
	query := r.URL.Query()
	id := query.Get("uploadId")
	switch {
	case query.Has("list-type"):
		w.Body = bytes.NewBufferString(contentsElement.ReplaceAllStringFunc(w.Body.String(), l.withClass))
		w.Header().Set("Content-Length", strconv.Itoa(w.Body.Len()))
	case query.Has("delete"):
		// One request deletes several objects.
		for _, found := range keyElement.FindAllSubmatch(body, -1) {
			l.add(string(found[1]), version{isMarker: true})
		}
	case query.Has("uploads") && r.Method == http.MethodPost:
		// A multipart upload begins. The next three cases add a part to it, complete it, and
		// abort it.
		l.uploads[uploadIDElement.FindStringSubmatch(w.Body.String())[1]] = &upload{key: key, began: l.today}
	case id != "" && r.Method == http.MethodPut:
		l.uploads[id].size += int64(len(body))
	case id != "" && r.Method == http.MethodPost:
		l.add(key, version{size: l.uploads[id].size})
		delete(l.uploads, id)
	case id != "" && r.Method == http.MethodDelete:
		delete(l.uploads, id)
	case r.Method == http.MethodPut:
		l.add(key, version{size: int64(len(body))})
	case r.Method == http.MethodDelete:
		l.add(key, version{isMarker: true})
	case r.Method == http.MethodGet && l.current(key) != nil:
		l.current(key).lastReadDay = l.today
	}
}

// withClass rewrites the entry of one object in a listing, so that it shows the object's storage
// class and its simulated age.
func (l *Lifecycle) withClass(entry string) string {
	v := l.current(keyElement.FindStringSubmatch(entry)[1])
	if v == nil {
		return entry
	}
	modified := time.Now().Add(time.Duration(v.storedDay-l.today) * day).UTC().Format(time.RFC3339)
	return fmt.Sprintf("%s<StorageClass>%s</StorageClass><LastModified>%s</LastModified></Contents>",
		strings.TrimSuffix(classOrTime.ReplaceAllString(entry, ""), "</Contents>"), v.class, modified)
}

// current returns the current version of a key, or nil if there is no such object.
func (l *Lifecycle) current(key string) *version {
	if all := l.versions[key]; len(all) > 0 && !all[len(all)-1].isMarker {
		return all[len(all)-1]
	}
	return nil
}

// add makes v the newest version of key. The previous version becomes noncurrent if the bucket is
// versioned, and is forgotten otherwise.
func (l *Lifecycle) add(key string, v version) {
	v.class, v.storedDay, v.lastReadDay = standard, l.today, l.today
	if all := l.versions[key]; l.Versioned && len(all) > 0 {
		all[len(all)-1].noncurrentDay = l.today
	} else {
		delete(l.versions, key)
	}
	if l.Versioned || !v.isMarker {
		l.versions[key] = append(l.versions[key], &v)
	}
}

func (l *Lifecycle) isArchived(v *version) bool {
	if v.class == tiering {
		return l.ArchiveTierDays != 0 && l.today-v.lastReadDay >= l.ArchiveTierDays
	}
	return (v.class == "GLACIER" || v.class == "DEEP_ARCHIVE") && !v.restored
}

// Pass makes all objects older by some days, and then applies the rules.
func (l *Lifecycle) Pass(days int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.today += days
	for _, rule := range l.Rules {
		for key := range l.versions {
			l.applyToCurrent(&rule, key)
			l.applyToNoncurrent(&rule, key)
		}
		limit := int(rule.AbortIncompleteMultipartUpload.DaysAfterInitiation)
		for id, u := range l.uploads {
			if limit != 0 && l.today-u.began >= limit && matches(&rule, u.key, u.size) {
				l.remove(u.key + "?uploadId=" + id)
				delete(l.uploads, id)
			}
		}
	}
}

// applyToCurrent deletes the current version of key, or changes its class, if rule says that this
// is due.
func (l *Lifecycle) applyToCurrent(rule *lifecycle.Rule, key string) {
	v := l.current(key)
	if v == nil || !matches(rule, key, v.size) {
		return
	}
	isDue := func(days lifecycle.ExpirationDays, date lifecycle.ExpirationDate) bool {
		if date.IsZero() {
			return l.today-v.storedDay >= int(days)
		}
		return time.Now().Add(time.Duration(l.today) * day).After(date.Time)
	}

	expiration, transition := rule.Expiration, rule.Transition
	above, below := sizeLimits(rule)
	mayMove := transition.StorageClass != "" && (v.size >= minTransitionBytes || above != 0 || below != 0)
	switch {
	case (expiration.Days != 0 || !expiration.Date.IsZero()) && isDue(expiration.Days, expiration.Date):
		l.remove(key)
		l.add(key, version{isMarker: true})
	case mayMove && isDue(transition.Days, transition.Date):
		v.class = transition.StorageClass
	}
}

// applyToNoncurrent does the same for the noncurrent versions of key, which are all but the last. A
// rule may spare a number of the newest ones (NewerNoncurrentVersions). It may also remove a delete
// marker that has no versions left behind it.
func (l *Lifecycle) applyToNoncurrent(rule *lifecycle.Rule, key string) {
	expiration, transition := rule.NoncurrentVersionExpiration, rule.NoncurrentVersionTransition
	all := l.versions[key]
	for i := len(all) - 2; i >= 0; i-- {
		age, newer := l.today-all[i].noncurrentDay, len(all)-2-i
		switch {
		case !matches(rule, key, all[i].size):
			// The rule does not apply to this version.
		case expiration.NoncurrentDays != 0 && age >= int(expiration.NoncurrentDays) &&
			newer >= expiration.NewerNoncurrentVersions:
			all = slices.Delete(all, i, i+1)
		case transition.StorageClass != "" && age >= int(transition.NoncurrentDays) &&
			newer >= transition.NewerNoncurrentVersions:
			all[i].class = transition.StorageClass
		}
	}

	l.versions[key] = all
	onlyMarker := len(all) == 1 && all[0].isMarker
	if len(all) == 0 || (onlyMarker && rule.Expiration.DeleteMarker.IsEnabled() && matches(rule, key, 0)) {
		delete(l.versions, key)
	}
}

// matches reports whether rule is enabled and its filter selects an object. The objects here have
// no tags, so a filter with a tag selects none.
func matches(rule *lifecycle.Rule, key string, size int64) bool {
	filter := &rule.RuleFilter
	above, below := sizeLimits(rule)
	return rule.Status == "Enabled" &&
		strings.HasPrefix(key, rule.Prefix+filter.Prefix+filter.And.Prefix) &&
		filter.Tag.IsEmpty() && len(filter.And.Tags) == 0 &&
		(above == 0 || size > above) && (below == 0 || size < below)
}

// sizeLimits returns the sizes between which rule applies. 0 means no limit. A valid rule has each
// limit in only one of two places, so the sum is whichever is set.
func sizeLimits(rule *lifecycle.Rule) (above, below int64) {
	filter := &rule.RuleFilter
	return filter.ObjectSizeGreaterThan + filter.And.ObjectSizeGreaterThan,
		filter.ObjectSizeLessThan + filter.And.ObjectSizeLessThan
}

// remove deletes an object or an upload at the server.
func (l *Lifecycle) remove(target string) {
	l.healthy.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodDelete, "/"+Bucket+"/"+target, nil))
}

// Restore makes all archived objects readable. They keep their classes.
func (l *Lifecycle) Restore() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key := range l.versions {
		if v := l.current(key); v != nil {
			v.restored, v.lastReadDay = v.class != standard, l.today
		}
	}
}

// Hidden returns the number of items that take space but appear in no listing: noncurrent versions,
// delete markers and incomplete uploads.
func (l *Lifecycle) Hidden() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := len(l.uploads)
	for key, all := range l.versions {
		n += len(all)
		if l.current(key) != nil {
			n--
		}
	}
	return n
}
