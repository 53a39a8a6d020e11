package certlife

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"net/url"
	"testing"
	"time"
)

func TestOnlyFlotillasOwnBackdatingIsLeftOut(t *testing.T) {
	uri := &url.URL{Scheme: "flotilla", Host: "c", Path: "/client"}
	own, client := []asn1.ObjectIdentifier{{1, 2}}, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	for name, row := range map[string]struct {
		cert x509.Certificate
		want time.Duration
	}{
		"administrator": {x509.Certificate{Subject: pkix.Name{CommonName: uri.String()}, ExtKeyUsage: client}, time.Hour},
		"tenant":        {x509.Certificate{UnknownExtKeyUsage: own}, time.Hour},
		"another CA":    {x509.Certificate{ExtKeyUsage: client}, 2 * time.Hour},
		"both usages":   {x509.Certificate{ExtKeyUsage: client, UnknownExtKeyUsage: own}, 2 * time.Hour},
	} {
		c := row.cert
		c.URIs = []*url.URL{uri}
		c.NotAfter = c.NotBefore.Add(2 * time.Hour)
		if life := Of(&c); life.Ends.Sub(life.Begins) != row.want {
			t.Errorf("%s: %v, want a life of %v", name, life, row.want)
		}
	}
}

func TestAConnectionMovesBetweenTheRenewalAndTheWarning(t *testing.T) {
	for _, length := range []time.Duration{3 * time.Minute, 24 * time.Hour, 90 * 24 * time.Hour} {
		now := time.Now()
		life := Life{now, now.Add(length)}
		at, ok := life.Move(now)
		if renewal := now.Add(length * 2 / 3); !ok || !at.After(renewal) || !at.Before(life.Warning()) {
			t.Errorf("a life of %v: the first move comes after %v", length, at.Sub(now))
		}

		// A client that never renews moves a few times, and last shortly before the end.
		moves := 1
		for next, ok := life.Move(at); ok; next, ok = life.Move(at) {
			at = next
			moves++
		}
		if left := life.Ends.Sub(at); moves > 21 || left < minMoveLead || left > 2*minMoveLead {
			t.Errorf("a life of %v: %d moves, the last %v before the end", length, moves, left)
		}
	}
}
