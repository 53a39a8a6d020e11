//go:build integration

package etcd_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

func TestAClientWithRenewedFilesRaisesNoWarningAndLosesNoRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		ca := etcdtest.NewAuthority(t, "theirs")
		c.Trust("default", ca)
		issue := func() *tls.Config {
			return c.ForeignTLS(ca, "app", func(cert *x509.Certificate) {
				cert.NotBefore, cert.NotAfter = time.Now(), time.Now().Add(40*time.Second)
			})
		}
		conf := issue()
		conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &issue().Certificates[0], nil
		}
		conn := c.Dial(1, "default", etcdtest.WithTLS(conf))
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)

		time.Sleep(26 * time.Second)
		blocked, resume := blockMachine(c.Node(1), c.Create("default"))
		go func() { // this put is in progress when the connection is due to be closed
			<-blocked
			time.Sleep(4 * time.Second)
			resume()
		}()
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
		time.Sleep(2 * time.Second)
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
		wantNotice(t, c, "")
	})
}

// renewedOnce returns the configuration of a client whose certificate lasts 40 s, and whose files
// get a long one at the time renewal.
func renewedOnce(t *testing.T, c *etcdtest.Cluster, renewal time.Time) *tls.Config {
	ca := etcdtest.NewAuthority(t, "theirs")
	c.Trust("default", ca)
	conf := c.ForeignTLS(ca, "app", func(cert *x509.Certificate) {
		cert.NotBefore, cert.NotAfter = time.Now(), time.Now().Add(40*time.Second)
	})
	old, renewed := conf.Certificates[0], ca.Issue("app")
	conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		if time.Now().Before(renewal) {
			return &old, nil
		}
		return &renewed, nil
	}
	return conf
}

// postTo returns a function that puts a key through the JSON gateway.
func postTo(c *etcdtest.Cluster, web *http.Client) func() error {
	return func() error {
		r, err := web.Post(c.URL(1)+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"aw=="}`))
		if err != nil {
			return err
		}
		defer r.Body.Close()
		if body, err := io.ReadAll(r.Body); err != nil || r.StatusCode != http.StatusOK {
			return fmt.Errorf("%s %s: %v", r.Status, body, err)
		}
		return nil
	}
}

func TestABusyClientMovesBeforeItsCertificateEnds(t *testing.T) {
	for _, protocol := range []string{"gRPC", "HTTP1", "HTTP2"} {
		for _, renewAfter := range []time.Duration{26 * time.Second, 36 * time.Second} {
			t.Run(fmt.Sprint(protocol, " renewed after ", renewAfter), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testBusyClient(t, protocol, renewAfter) })
			})
		}
	}
}

func testBusyClient(t *testing.T, protocol string, renewAfter time.Duration) {
	c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
	began := time.Now()
	conf := renewedOnce(t, c, began.Add(renewAfter))
	var put func() error
	if protocol == "gRPC" {
		conn := c.Dial(1, "default", etcdtest.WithTLS(conf))
		put = func() error { return tryPut(t.Context(), conn, "k", "v") }
	} else {
		web := c.HTTPClient(conf)
		web.Transport.(*http.Transport).ForceAttemptHTTP2 = protocol == "HTTP2"
		put = postTo(c, web)
	}

	// The pauses are too short for the connection to count as idle.
	for time.Since(began) < 38*time.Second {
		wantError(t, put(), nil)
		if renewAfter < 28*time.Second {
			wantNotice(t, c, "")
		}
		time.Sleep(200 * time.Millisecond)
	}

	// This put is under way when the first certificate ends.
	blocked, resume := blockMachine(c.Node(1), c.Create("default"))
	var resumer sync.WaitGroup
	defer resumer.Wait()
	resumer.Go(func() {
		<-blocked
		time.Sleep(3 * time.Second)
		resume()
	})
	wantError(t, put(), nil)
	wantNotice(t, c, "")
}

func TestAQuietWatchCanResumeAfterItsMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		conn := c.Dial(1, "default", etcdtest.WithTLS(renewedOnce(t, c, time.Now().Add(time.Second))))
		stream := mustValue(pb.NewWatchClient(conn).Watch(t.Context()))
		create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("quiet")}}
		testenv.Must(t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
		heard := mustValue(stream.Recv()).Header.Revision

		kv := pb.NewKVClient(conn)
		var latest int64
		for range 3 {
			latest = mustValue(kv.Put(t.Context(), &pb.PutRequest{Key: []byte("other")})).Header.Revision
		}
		mustValue(kv.Compact(t.Context(), &pb.CompactionRequest{Revision: latest}))
		for r, err := stream.Recv(); err == nil; r, err = stream.Recv() {
			heard = r.Header.Revision
		}
		if heard != latest {
			t.Errorf("the client resumes after revision %d, and %d is compacted", heard, latest)
		}
	})
}

func TestACallThatCannotMoveIsWarnedOf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		web := c.HTTPClient(renewedOnce(t, c, time.Now().Add(time.Hour)))
		var observer sync.WaitGroup
		defer observer.Wait()
		observer.Go(func() {
			r, err := web.Post(c.URL(1)+"/v3/election/observe", "application/json", strings.NewReader(`{"name":"YQ=="}`))
			if err == nil {
				defer r.Body.Close()
				_, _ = io.Copy(io.Discard, r.Body) // The end of the certificate cuts it off.
			}
		})
		time.Sleep(25 * time.Second)
		wantNotice(t, c, "")
		time.Sleep(7 * time.Second) // the last quarter has begun
		wantNotice(t, c, "client_certificate")
	})
}

func TestATenantsCAIsWarnedOfAlthoughItsCertificatesEndBeforeIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		root := etcdtest.NewAuthority(t, "root")
		c.Trust("default", root)
		const day = 24 * time.Hour
		old := root.Issue("old", func(ca *x509.Certificate) {
			ca.IsCA, ca.BasicConstraintsValid, ca.KeyUsage = true, true, x509.KeyUsageCertSign
			ca.NotBefore, ca.NotAfter = time.Now().Add(-1000*day), time.Now().Add(20*day)
		})

		conf := c.ForeignTLS(root, "app", func(leaf *x509.Certificate) {
			leaf.NotBefore, leaf.NotAfter = time.Now(), time.Now().Add(day)
		})
		wantError(t, tryPut(t.Context(), c.Dial(1, "default", etcdtest.WithTLS(conf.Clone())), "k", "v"), nil)
		wantNotice(t, c, "")

		pair := conf.Certificates[0]
		template := *pair.Leaf
		template.AuthorityKeyId = nil
		der := mustValue(x509.CreateCertificate(rand.Reader, &template, old.Leaf, template.PublicKey, old.PrivateKey))
		conf.Certificates = []tls.Certificate{{Certificate: [][]byte{der, old.Leaf.Raw}, PrivateKey: pair.PrivateKey}}
		conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &conf.Certificates[0], nil
		}
		wantError(t, tryPut(t.Context(), c.Dial(1, "default", etcdtest.WithTLS(conf)), "k", "v"), nil)
		wantNotice(t, c, "serial "+old.Leaf.SerialNumber.Text(16))
	})
}

func TestARootThatWasIssuedAgainIsNotWarnedOf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		pair := etcdtest.NewAuthority(t, "any").Issue("root")
		root := &x509.Certificate{
			Subject: pair.Leaf.Subject, NotBefore: time.Now().AddDate(-10, 0, 0),
			IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
		}
		sign := func(cert *x509.Certificate, days int) []byte {
			cert.NotAfter = time.Now().AddDate(0, 0, days)
			return mustValue(x509.CreateCertificate(rand.Reader, cert, root, pair.Leaf.PublicKey, pair.PrivateKey))
		}
		trust := func(days int) {
			c.Trust("default", &etcdtest.Authority{Certificate: mustValue(x509.ParseCertificate(sign(root, days)))})
		}
		leaf := sign(&x509.Certificate{Subject: pkix.Name{CommonName: "app"}, NotBefore: time.Now()}, 1)
		conf := c.AnonymousTLS()
		conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &tls.Certificate{Certificate: [][]byte{leaf}, PrivateKey: pair.PrivateKey}, nil
		}

		trust(20)
		conn := c.Dial(1, "default", etcdtest.WithTLS(conf))
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
		wantNotice(t, c, "client_certificate")
		trust(1000)
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
		wantNotice(t, c, "")
	})
}

func TestAWatchEndsEarlySoThatItsClientShowsItsCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		began := time.Now()
		conf := renewedOnce(t, c, began)
		conf.GetClientCertificate = nil

		var watchers sync.WaitGroup
		watchers.Go(func() {
			stream := mustValue(pb.NewWatchClient(c.Dial(1, "default", etcdtest.WithTLS(conf))).Watch(t.Context()))
			if _, err := stream.Recv(); err == nil {
				t.Error("a stream without a watch has a response")
			}
		})
		request := strings.NewReader(`{"create_request":{"key":"aw=="}}`)
		http1 := c.HTTPClient(conf.Clone())
		http1.Transport.(*http.Transport).ForceAttemptHTTP2 = false
		r := mustValue(http1.Post(c.URL(1)+"/v3/watch", "application/json", request))
		defer r.Body.Close()
		answers, err := io.ReadAll(r.Body)
		if err != nil || strings.Contains(string(answers), "error") {
			t.Errorf("the watch over HTTP has ended with %v after %s", err, answers)
		}
		watchers.Wait()
		if took := time.Since(began); took < 27*time.Second || took > 32*time.Second {
			t.Errorf("the watches ended after %v, want shortly before the warning at 30 s", took)
		}
	})
}
