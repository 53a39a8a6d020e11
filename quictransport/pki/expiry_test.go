package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestHandshakeSaysWhoseCertificateExpired(t *testing.T) {
	ca := newCA(t)
	node := source(t, ca, NodeName("alpha", 7), -time.Minute)
	client := source(t, ca, ClientName("alpha"), time.Hour)
	_, err := client.Current().verify(presented(node), x509.ExtKeyUsageServerAuth)
	var e *Error
	if !errors.As(err, &e) || e.Fault != FaultExpired || !strings.Contains(e.Error(), "node 7") ||
		!strings.Contains(e.Next(), "node 7") {
		t.Fatalf("got %v", err)
	}
}

func presented(s *Source) tls.ConnectionState {
	return tls.ConnectionState{PeerCertificates: []*x509.Certificate{s.Current().Certificate.Leaf}}
}

func TestEarlyCertificateIsNotCalledExpired(t *testing.T) {
	node := source(t, newCA(t), NodeName("alpha", 7), time.Hour)
	synctest.Test(t, func(t *testing.T) { // the clock of a bubble is in the year 2000
		_, err := node.Current().verify(presented(node), x509.ExtKeyUsageServerAuth)
		if !errors.Is(err, &Error{Fault: FaultNotYetValid}) {
			t.Fatalf("got %v", err)
		}
	})
}

func TestExpiryWarning(t *testing.T) {
	e := source(t, newCA(t), NodeName("alpha", 7), 5*WarnBefore).Current().Expiry()
	for left, want := range map[time.Duration]string{
		WarnBefore + time.Second: "",
		WarnBefore:               "the certificate of node 7 expires",
		-time.Second:             "the certificate of node 7 expired",
	} {
		if got, _, _ := strings.Cut(e.Warning(e.At.Add(-left)), " on "); got != want {
			t.Errorf("%v before the end: %q, want %q", left, got, want)
		}
	}
}

func TestAShortCertificateIsWarnedOfInItsLastQuarter(t *testing.T) {
	for _, life := range []time.Duration{2 * time.Minute, 24 * time.Hour, 7 * 24 * time.Hour, NodeValidity} {
		e := source(t, newCA(t), NodeName("alpha", 7), life).Current().Expiry()
		if early := e.Warning(e.At.Add(-life/4 - time.Second)); early != "" {
			t.Errorf("a life of %v warns early: %s", life, early)
		}
		if e.Warning(e.At.Add(-life/4+time.Second)) == "" {
			t.Errorf("a life of %v does not warn in its last quarter", life)
		}
	}
}

func TestACAIsWarnedOfAlthoughItsCertificatesEndFirst(t *testing.T) {
	c := must(must(newCA(t).IssueNode("alpha", 7, nil, time.Hour)).Credentials())
	c.CAs[0].NotBefore = time.Now().Add(-CAValidity)
	c.CAs[0].NotAfter = time.Now().Add(WarnBefore / 2)
	if c.Expiry().Authority || !c.Due(time.Now()).Authority {
		t.Errorf("the first to expire is %+v, and due is %+v", c.Expiry(), c.Due(time.Now()))
	}
}

func TestExpiredCAIsNamed(t *testing.T) {
	b := must(newCA(t).IssueNode("alpha", 7, nil, NodeValidity))
	c := must(b.Credentials())
	c.CAs[0].NotAfter = time.Now().Add(-time.Minute)
	got := c.Expiry().Warning(time.Now())
	if !strings.HasPrefix(got, "the CA that signed the certificate of node 7 expired") {
		t.Errorf("warning %q", got)
	}
	_, err := newCredentials(c.Name, b.chain(), b.key, c.CAs, sourceFiles{cert: "node.crt"})
	if !errors.Is(err, &Error{Fault: FaultExpired}) || !strings.Contains(err.Error(), renewCA) {
		t.Errorf("loading: %v", err)
	}
}
