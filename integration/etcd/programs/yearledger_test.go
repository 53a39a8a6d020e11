//go:build programs && linux && manual

package programs

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"sync"
	"time"
)

// A ledger has the outcome of every request of the year, and the times at which machines died. It
// is safe for concurrent use.
type ledger struct {
	mu        sync.Mutex
	succeeded int
	failures  []failure
	deaths    []death
}

// A death is the end of the machine that had this address.
type death struct {
	address string
	at      time.Time
}

// A failure is a request that has ended with an error.
type failure struct {
	client       string
	began, ended time.Time
	text         string
	// uncertainty is how far began may be off, if it is only a guess.
	uncertainty time.Duration
}

// A cause is why a request has failed. Only a machine's absence may fail one. A connection that is
// cut for its certificate gives an error like any other, so an unknown cause fails the year too.
type cause string

const (
	byCertificateError cause = "a certificate"
	byDeath            cause = "the death of a machine"
	byVacancy          cause = "an address without a machine"
	byUnknown          cause = "nothing that is known"
)

const (
	// deathNoticed is how long before or after a machine's death a request may have been sent to
	// it. One that had waited longer by then has another cause.
	deathNoticed = 3 * time.Second
	// silenceNoticed is how long a client may keep a connection to a dead machine: it pings after
	// 30 s, and waits 20 s for the answer.
	silenceNoticed = time.Minute
)

var (
	// certificateWords are those of a refusal, which not even a death excuses.
	certificateWords = regexp.MustCompile(
		`(?i)certificate|x509|remote error: tls|alert|unauthenticated|permission ?denied`,
	)
	// vacancyWords are Patroni's for a connection that no machine has taken. It then tries another.
	vacancyWords = regexp.MustCompile(`No route to host|connect timeout=`)
	// silenceWords are gRPC's for a connection whose other end has vanished. They name its address
	// if the kernel has noticed that first.
	silenceWords = regexp.MustCompile(`([0-9.]+):2379: read: no route to host|keepalive ping failed`)
)

// request calls send and records its outcome. It reports whether the request was acknowledged.
func (l *ledger) request(client string, send func() error) bool {
	began := time.Now()
	if err := send(); err != nil {
		l.noteFailure(failure{client: client, began: began, ended: time.Now(), text: err.Error()})
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.succeeded++
	return true
}

func (l *ledger) noteFailure(f failure) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failures = append(l.failures, f)
}

func (l *ledger) noteDeath(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.deaths = append(l.deaths, death{address, time.Now()})
}

// explains reports whether the request was under way at the death, or has taken a connection to the
// dead machine that its client had not given up yet.
func (d death) explains(f failure) bool {
	if !f.ended.After(d.at) {
		return false
	}
	if f.began.Sub(d.at).Abs() < deathNoticed+f.uncertainty {
		return true
	}
	silence := silenceWords.FindStringSubmatch(f.text)
	if silence == nil || f.ended.Sub(d.at) > silenceNoticed {
		return false
	}
	return silence[1] == "" || silence[1] == d.address
}

// causeOf classifies a failure. The caller holds l.mu.
func (l *ledger) causeOf(f failure) cause {
	switch {
	case certificateWords.MatchString(f.text):
		return byCertificateError
	case slices.ContainsFunc(l.deaths, func(d death) bool { return d.explains(f) }):
		return byDeath
	case vacancyWords.MatchString(f.text):
		return byVacancy
	default:
		return byUnknown
	}
}

// judgeRequests prints the first failures of each cause, and fails for any that no absent machine
// explains.
func (y *year) judgeRequests() {
	l := y.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	byCause := map[cause][]failure{}
	for _, f := range l.failures {
		c := l.causeOf(f)
		byCause[c] = append(byCause[c], f)
	}

	y.say("%d requests have succeeded, and %d have failed", l.succeeded, len(l.failures))
	for _, c := range slices.Sorted(maps.Keys(byCause)) {
		failures := byCause[c]
		report := fmt.Sprintf("%d because of %s", len(failures), c)
		for _, f := range failures[:min(len(failures), 20)] {
			took := f.ended.Sub(f.began).Round(time.Millisecond)
			report += fmt.Sprintf("\n\t%s %s, after %v: %.300s", f.ended.Format(time.TimeOnly), f.client, took, f.text)
		}
		if c == byDeath || c == byVacancy {
			y.say("%s", report)
		} else {
			y.Error(report)
		}
	}
}

// judgeKept fails unless found has everything that was acknowledged, with the same value.
func (y *year) judgeKept(what string, acknowledged, found map[string]string) {
	y.Helper()
	var lost []string
	for key, value := range acknowledged {
		if got, ok := found[key]; !ok || got != value {
			lost = append(lost, key)
		}
	}
	switch {
	case len(acknowledged) == 0:
		y.Errorf("%s: no write was acknowledged", what)
	case len(lost) > 0:
		y.Errorf("%s: %d of %d acknowledged writes are missing, such as %s",
			what, len(lost), len(acknowledged), slices.Min(lost))
	default:
		y.say("%s: all %d acknowledged writes are there", what, len(acknowledged))
	}
}
