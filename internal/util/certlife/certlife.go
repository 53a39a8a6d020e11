// Package certlife says when a certificate is overdue for renewal, and when a connection that was
// made with it is to be replaced. It is the one rule for all certificates, at all ports.
//
// For a certificate of 32 days, these are the moments:
//
//	day 21⅓  automatic renewal usually comes now, after two thirds of the life
//	day 23   Recheck: connections begin to move, so that they show the renewed certificate
//	day 24   Warning: whoever still shows this certificate is overdue
//	day 29   Alarm
//	day 32   Ends
package certlife

import (
	"crypto/x509"
	"math/rand/v2"
	"time"
)

const (
	// MaxWarning is the longest time for which the end of a certificate is warned of.
	MaxWarning = 30 * 24 * time.Hour
	// maxAlarm is the longest time for which that warning is urgent.
	maxAlarm = 3 * 24 * time.Hour
	// Backdate is how long before its issue a certificate of flotilla's own CA becomes valid.
	Backdate = time.Hour
	// minMoveLead is the least time that a move leaves for the calls under way to finish.
	minMoveLead = 2 * time.Second
)

// Life is the time for which a certificate serves.
type Life struct{ Begins, Ends time.Time }

// Of returns the life of c. The hour by which flotilla backdates is no part of it. How far another
// CA has backdated is unknown, so there the whole validity counts, as it does for renewal daemons.
func Of(c *x509.Certificate) Life {
	issued := c.NotBefore.Add(Backdate)
	if IsFromFlotilla(c) && issued.Before(c.NotAfter) {
		return Life{issued, c.NotAfter}
	}
	return Life{c.NotBefore, c.NotAfter}
}

// IsFromFlotilla reports whether c has one of the two forms that package pki issues. A certificate
// with all rights has its URI as its common name. One with fewer rights has only a key usage of
// flotilla's own.
func IsFromFlotilla(c *x509.Certificate) bool {
	if len(c.URIs) != 1 || c.URIs[0].Scheme != "flotilla" {
		return false
	}
	hasOnlyOwnUsage := len(c.ExtKeyUsage) == 0 && len(c.UnknownExtKeyUsage) > 0
	return hasOnlyOwnUsage || c.Subject.CommonName == c.URIs[0].String()
}

// WarningPeriod is the last quarter of the life, but at most MaxWarning.
func (l Life) WarningPeriod() time.Duration {
	return min(max(l.Ends.Sub(l.Begins), 0)/4, MaxWarning)
}

// Warning returns the time from which the certificate is overdue.
func (l Life) Warning() time.Time { return l.Ends.Add(-l.WarningPeriod()) }

// Alarm returns the time from which the renewal is urgent. That is the second half of the warning
// period, but at most three days.
func (l Life) Alarm() time.Time { return l.Ends.Add(-min(l.WarningPeriod()/2, maxAlarm)) }

// Recheck returns the time at which connections begin to move. TLS shows a certificate only in the
// handshake, so a connection from before this time says nothing about whether its client has
// renewed.
func (l Life) Recheck() time.Time { return l.Warning().Add(-l.WarningPeriod() / 8) }

// Move returns when a connection that was opened at the time connected is to be replaced by a new
// one. ok is false if too little of the life is left for that.
//
// The first move comes between Recheck and Warning. It is spread at random, so that the connections
// of one client do not all move together. A client that comes back with the same certificate moves
// again whenever half of the remaining time is over, so a late renewal fails no call either.
func (l Life) Move(connected time.Time) (at time.Time, ok bool) {
	if recheck := l.Recheck(); connected.Before(recheck) {
		return recheck.Add(rand.N(l.Warning().Sub(recheck)/2 + 1)), true
	}
	lead := l.Ends.Sub(connected) / 2
	return l.Ends.Add(-lead), lead >= minMoveLead
}
