package tenancy

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"net/url"
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/quictransport/pki"
)

func TestEachHostFindsItsKeys(t *testing.T) {
	w := newTestEnv(t)
	w.apply("a/r", "secrets: [{name: h, format: HyperShift}, {name: c, format: ClusterAPI}, {name: own, keys: {tls.key: key.pem}}]",
		reasonAvailable)
	h, c, own := w.secret("a/h").Data, w.secret("a/c-apiserver-etcd-client"), w.secret("a/own").Data
	w.swap(w.tls(h["etcd-client-ca.crt"], h["etcd-client.crt"], h["etcd-client.key"]), "", "1")
	w.equal(
		"Cluster API",
		w.swap(w.tls(w.secret("a/c-etcd").Data["tls.crt"], c.Data["tls.crt"], c.Data["tls.key"]), "", "2"),
		"1",
	)
	w.equal("its label", c.Labels[clusterAPILabel], "c")
	w.equal("renamed key", w.swap(w.tls(own["ca.crt"], own["tls.crt"], own["key.pem"]), "", ""), "2")
	w.equal("endpoint", string(own["endpoint"]), "https://flotilla.system.svc:2379")

	for _, wrong := range []string{
		"{name: A}",
		"{name: s, keys: {ca.key: k}}",
		"{name: s, keys: {tls.key: tls.crt}}",
		"{name: c-etcd}, {name: c, format: ClusterAPI}",
	} {
		w.apply("a/r", "secrets: ["+wrong+"]", reasonInvalid)
	}
	w.equal("keys after mistakes", len(w.secret("a/h").Data), 4)
	w.apply("a/r", "", reasonAvailable)
	w.equal("keys after the removal", len(w.secret("a/h").Data), 0)
}

func TestKamajiSignsForItsOwnKeyspaceOnly(t *testing.T) {
	w := newTestEnv(t)
	other := w.apply("b/r", "", reasonAvailable).Keyspace
	w.apply("a/r", "secrets: [{name: s, format: Kamaji}]", reasonAvailable)
	data := w.secret("a/s").Data
	w.swap(w.tls(data["ca.crt"], data["tls.crt"], data["tls.key"]), "", "own")
	// like Kamaji, this takes the first certificate
	ca, err := parseKeyPair(data["ca.crt"], data["ca.key"])
	w.check(err)
	admin := w.cfg.Credentials.Current().Certificate.Leaf
	for _, uris := range [][]*url.URL{nil, admin.URIs} {
		signed, err := ca.sign(&x509.Certificate{Subject: admin.Subject, URIs: uris, NotAfter: admin.NotAfter}, ca.key)
		w.check(err)
		conf := w.tls(data["ca.crt"], certPEM(signed.cert), signed.keyPEM())
		w.equal(
			"own, other, default",
			[]string{w.swap(conf, "", "own"), w.swap(conf, other, ""), w.swap(conf, "default", "")},
			"[own refused refused]",
		)
	}
}

func TestSecretOfAnotherOwnerStays(t *testing.T) {
	w := newTestEnv(t)
	s := w.secret("a/theirs")
	s.Data = map[string][]byte{"password": []byte("p")}
	w.check(w.cfg.API.Create(t.Context(), s))
	w.apply("a/first", "", reasonAvailable)
	for _, name := range []string{"theirs", "first-etcd-client"} {
		before := w.secret("a/" + name)
		w.apply("a/r", "secrets: [{name: "+name+"}]", reasonSecretTaken)
		w.remove("a/r")
		w.equal(name, w.secret("a/"+name).ResourceVersion, before.ResourceVersion)
	}
}

func (w *testEnv) caOf(name string) (*record, *keyPair) {
	r, err := w.controller.records.read(w.Context(), key(name))
	w.check(err)
	ca, err := r.parseCA()
	w.check(err)
	return r, ca
}

func TestWrongCertificateIsReplaced(t *testing.T) {
	w := newTestEnv(t)
	w.apply("a/r", "", reasonAvailable)
	w.apply("b/r", "", reasonAvailable)
	w.swap(w.clientOf("a/r"), "", "own")
	_, ca := w.caOf("a/r")
	old, err := ca.issue("s", time.Now().Add(-31*day), w.cfg.Validity)
	w.check(err)
	own, other := w.secret("a/r-etcd-client").Data, w.secret("b/r-etcd-client").Data
	for why, pair := range map[string][2][]byte{
		"not from the CA": {other["tls.crt"], other["tls.key"]},
		"matching key":    {own["tls.crt"], other["tls.key"]},
		"due for renewal": {certPEM(old.cert), old.keyPEM()},
	} {
		s := w.secret("a/r-etcd-client")
		s.Data["tls.crt"], s.Data["tls.key"] = pair[0], pair[1]
		w.check(w.cfg.API.Update(t.Context(), s))
		w.reconcile("a/r")
		w.wantEvent(why)
		w.equal(why, w.swap(w.clientOf("a/r"), "", "own"), "own")
	}

	w.controller.Validity = time.Minute
	if after := w.reconcile("a/r"); after <= 0 || after > 20*time.Second {
		t.Errorf("a certificate of one minute is checked again after %v", after)
	}
}

func TestPollNoticesWhatTheOperatorHasRevoked(t *testing.T) {
	w, ctx := newTestEnv(t), t.Context()
	name := w.apply("a/r", "quota: 1Gi", reasonAvailable).Keyspace
	for what, act := range map[string]func() error{
		"cert revoke FILE": func() error {
			return w.admin().RevokeCertificate(ctx, w.clientOf("a/r").Certificates[0].Leaf)
		},
		"cert revoke keyspace": func() error {
			return w.admin().Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name})
		},
		"keyspace distrust": func() error { return w.admin().DistrustAuthorities(ctx, name) },
		"delete and create": func() error {
			w.replace(name)
			return nil
		},
	} {
		old := w.clientOf("a/r")
		w.check(act())
		w.poll()
		w.equal(what+": old certificate", w.swap(old, "", ""), "refused")
		w.equal(what+": new certificate", w.swap(w.clientOf("a/r"), "", ""), "")
		w.equal(what+": quota", w.actual(name).Quota, 1<<30)
		w.poll()
	}
	w.wantEvent("CAReplaced")
}

func TestPollLeavesOutPastTenants(t *testing.T) {
	w, ctx := newTestEnv(t), t.Context()
	s := w.apply("a/r", "shards: [{name: events}]", reasonAvailable)
	old := w.clientOf("a/r")
	w.poll()
	w.check(w.admin().Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "past"}))
	w.poll()
	w.equal("revocations of the poll", w.controller.observer.latest.Load().revoked, "[]")

	w.check(w.admin().DeleteKeyspaceAndRevoke(ctx, s.Keyspace))
	w.poll()
	w.equal("with a claimed keyspace deleted", w.controller.observer.latest.Load().revoked, "[keyspace:"+s.Keyspace+"]")
	w.equal("its shard", w.swap(old, s.Shards[0].Keyspace, ""), "refused")
}

func TestDistrustReachesTheShardsWhileTheSpecIsRefused(t *testing.T) {
	w := newTestEnv(t)
	s := w.apply("a/r", "shards: [{name: events}]", reasonAvailable)
	w.check(w.admin().DistrustAuthorities(t.Context(), s.Keyspace))
	w.apply("a/r", "shards: [{name: events}], quota: lots", reasonInvalid)
	w.equal("shard", w.swap(w.clientOf("a/r"), s.Shards[0].Keyspace, ""), "refused")
}

func TestCAThatARestoreBringsBackIsDistrusted(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	old, backup := w.clientOf("a/r"), w.actual(name).Trust
	w.remove("a/r")
	for _, stage := range []string{"retained", "in use"} {
		w.poll()
		w.check(w.admin().TrustAuthorities(t.Context(), name, backup...))
		w.poll()
		w.equal(stage, w.swap(old, "", ""), "refused")
		w.apply("a/r", "", reasonAvailable)
	}
}

func TestClientsOutliveTheRenewalOfCAs(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	conf := w.clientOf("a/r")
	r, ca := w.caOf("a/r")
	aged, err := certifyCA(name, ca.key, time.Now().Add(day-caValidity))
	w.check(err)
	r.CA = string(certPEM(aged.cert)) + string(aged.keyPEM())
	_, err = w.controller.records.write(t.Context(), r)
	w.check(err)
	w.check(w.admin().TrustAuthorities(t.Context(), name, aged.cert))
	w.check(w.admin().DistrustAuthorities(t.Context(), name, sha256.Sum256(ca.cert.Raw)))

	next, err := pki.CreateCA("test")
	w.check(err)
	rotating := *w.cfg.Credentials.Current()
	rotating.CAs = append(slices.Clone(rotating.CAs), next.Certificate)
	w.check(w.cfg.Credentials.Swap(&rotating))
	w.poll()
	w.equal("the resource's CA is extended", time.Until(w.actual(name).Trust[0].NotAfter) > maxValidity, true)
	w.equal("the Secret has the cluster's next CA",
		bytes.Contains(w.secret("a/r-etcd-client").Data["ca.crt"], next.PEM()), true)
	w.equal("earlier certificate", w.swap(conf, "", ""), "")
}
