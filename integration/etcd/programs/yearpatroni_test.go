//go:build programs && linux && manual

package programs

import (
	"context"
	"crypto/rand"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// Patroni's timings, in seconds. They are its defaults.
const (
	patroniTTL          = 30
	patroniLoopWait     = 10
	patroniRetryTimeout = 10
)

// databases are a primary and a replica under Patroni, and a client that inserts rows.
type databases struct {
	primary, replica database
	certificate      *holder
	stopWriting      func()
	// acknowledged belongs to the writer until stopWriting returns. Each row is its own value.
	acknowledged map[string]string
}

func (y *year) startDatabases() *databases {
	d := &databases{
		primary:      database{y.host("pg1", 11)},
		replica:      database{y.host("pg2", 12)},
		certificate:  y.createKeyspace("patroni"),
		acknowledged: map[string]string{},
	}
	timings := settings{"ttl": patroniTTL, "loop_wait": patroniLoopWait, "retry_timeout": patroniRetryTimeout}
	startPair(d.primary, d.replica, debian, timings, settings{
		"protocol": "https",
		"hosts":    everyAddress("%s:2379"),
		"cacert":   filepath.Join(d.certificate.dir(), "ca.crt"),
		"cert":     d.certificate.cert,
		"key":      d.certificate.key,
	})
	y.say("Patroni has a primary and a replica")

	d.stopWriting = y.repeat(2*time.Second, func(context.Context) {
		note := rand.Text()
		inserted := y.ledger.request("PostgreSQL", func() error {
			_, err := y.try(d.primary.psql("insert into notes values ('" + note + "')")...)
			return err
		})
		if inserted {
			d.acknowledged[note] = note
		}
	})
	return d
}

// judgeDatabases demands that the first primary has led all year, and that both have every row.
func (y *year) judgeDatabases(d *databases) {
	d.stopWriting()
	y.noteLoggedFailures(d.primary)
	y.noteLoggedFailures(d.replica)
	d.primary.awaitRenewal(func() string { return y.log(d.primary.name) })
	const leaderKey = prefix + "demo/leader"
	if leader := y.read(y.connect(d.certificate), leaderKey)[leaderKey]; leader != d.primary.name {
		y.Errorf("Patroni's leader is %q", leader)
	}

	const query = "select note from notes order by note"
	rows := d.primary.sql(query)
	found := map[string]string{}
	for note := range strings.FieldsSeq(rows) {
		found[note] = note
	}
	y.judgeKept("PostgreSQL", d.acknowledged, found)
	y.await("the replica has the same rows", func() error { return contains(d.replica.sql(query), rows) })
}

var loggedError = regexp.MustCompile(`(?m)^(\S+ [\d:]+),\d+ ERROR: (.*)`)

// noteLoggedFailures adds the requests to the ledger of whose failure Patroni's log tells. The log
// does not say when a request began. Patroni may first meet a dead node in its next round.
func (y *year) noteLoggedFailures(d database) {
	const round = (patroniLoopWait + patroniRetryTimeout) * time.Second
	for _, match := range loggedError.FindAllStringSubmatch(y.log(d.name), -1) {
		at, err := time.ParseInLocation(time.DateTime, match[1], time.Local)
		y.must(err)
		y.ledger.noteFailure(failure{
			client:      "Patroni at " + d.name,
			began:       at,
			ended:       at.Add(time.Second), // the log's times are rounded down
			text:        match[2],
			uncertainty: round,
		})
	}
}
