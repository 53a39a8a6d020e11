package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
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
	testenv.Bubble(t, func(t *testing.T) { // the clock of a bubble is in the year 2000
		_, err := node.Current().verify(presented(node), x509.ExtKeyUsageServerAuth)
		if !errors.Is(err, &Error{Fault: FaultNotYetValid}) {
			t.Fatalf("got %v", err)
		}
	})
}

func TestExpiryWarning(t *testing.T) {
	e := source(t, newCA(t), NodeName("alpha", 7), NodeValidity).Current().Expiry()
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
