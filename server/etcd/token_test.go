package etcd

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/bcrypt"

	"flotilla/catalog"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

func TestOnlyANodeOfTheClusterCanSignAToken(t *testing.T) {
	load := func(b *pki.Bundle, err error) *pki.Credentials {
		must(t, err)
		c, err := b.Credentials()
		must(t, err)
		return c
	}
	ca, _ := pki.CreateCA("test")
	another, _ := pki.CreateCA("test")
	own := load(ca.IssueNode("test", 1, nil, time.Hour))
	peer := load(ca.IssueNode("test", 2, nil, time.Hour))
	cluster := wire.ClusterID{1}
	signedBy := func(signer *pki.Credentials) token {
		issued := token{keyspace: "a", clusterID: 1<<63 | 1, user: "app", authRevision: 5, issued: time.Now()}
		must(t, issued.sign(signer, cluster, 7))
		parsed, _ := parseToken(issued.text())
		return parsed
	}
	view := new(catalog.View)
	view.Identity.ClusterID = cluster
	view.Topology.Nodes = []catalog.Node{{ID: 3, State: catalog.NodeRemoved}}
	good := signedBy(peer)
	if !good.verify(own, view, 7) || good.verify(own, view, 8) || good.verify(own, &catalog.View{}, 7) {
		t.Error("a token must hold for its own cluster and group, and for no other")
	}

	_, edwards, _ := ed25519.GenerateKey(nil)
	long, _ := rsa.GenerateKey(rand.Reader, 2048)
	// as an operator's own tools may issue them
	for _, key := range []crypto.Signer{edwards, long} {
		template := *peer.Certificate.Leaf
		template.SignatureAlgorithm, template.PublicKey = 0, nil
		root := *ca.Certificate
		root.PublicKey, root.SignatureAlgorithm = key.Public(), 0
		rootDER, _ := x509.CreateCertificate(rand.Reader, &root, &root, key.Public(), key)
		der, _ := x509.CreateCertificate(rand.Reader, &template, &root, key.Public(), key)
		cas, _ := x509.ParseCertificates(rootDER)
		node := &pki.Credentials{
			Name:        peer.Name,
			CAs:         cas,
			Certificate: tls.Certificate{PrivateKey: key, Certificate: [][]byte{der}},
		}
		if !signedBy(node).verify(node, view, 7) {
			t.Errorf("the token of a %T does not hold", key)
		}
	}

	edited := func(edit func(*token)) token {
		copied := good
		edit(&copied)
		return copied
	}
	for name, bad := range map[string]token{
		"a client": signedBy(load(ca.IssueClient("test", time.Hour))),
		"a tenant": signedBy(load(ca.IssueClientWithRights(
			"test", pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "a"}, time.Hour,
		))),
		"a removed node":  signedBy(load(ca.IssueNode("test", 3, nil, time.Hour))),
		"another cluster": signedBy(load(ca.IssueNode("other", 2, nil, time.Hour))),
		"another CA":      signedBy(load(another.IssueNode("test", 2, nil, time.Hour))),
		"another user":    edited(func(t *token) { t.user = "root" }),
		"a later login":   edited(func(t *token) { t.authRevision++ }),
		"a later time":    edited(func(t *token) { t.issued = t.issued.Add(time.Hour) }),
		"half a proof":    edited(func(t *token) { t.proof = t.proof[:len(t.proof)/2] }),
		"no proof":        edited(func(t *token) { t.proof = "" }),
	} {
		if bad.verify(own, view, 7) {
			t.Errorf("%s: the token holds", name)
		}
	}
}

func TestATokenLastsWhileItIsUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := tokensInUse{verifiedQuota: gauge{limit: maxTokensInUse}, learnedQuota: gauge{limit: 1}}
		used, idle := digestOf("used"), digestOf("idle")
		u.add(used, time.Now())
		u.add(idle, time.Now())
		learned := digestOf("heard")
		u.learn(tokenUse{Digest: learned[:]})
		if !u.isLive(learned) || u.use(learned, time.Now()) {
			t.Error("a use at another node must prolong a token, and must not prove it")
		}

		for i := range 2 * maxTokensInUse {
			u.add(tokenDigest{byte(i), byte(i >> 8)}, time.Now())
		}
		if len(u.times) > maxTokensInUse+1 {
			t.Errorf("%d tokens are kept", len(u.times))
		}

		for range 5 {
			time.Sleep(tokenTTL - time.Second)
			if !u.use(used, time.Now()) {
				t.Fatal("a token in use has ended")
			}
		}
		if u.use(idle, time.Now()) {
			t.Error("an unused token lasts")
		}

		time.Sleep(2 * tokenTTL)
		u.mu.Lock()
		defer u.mu.Unlock()
		if u.times != nil || u.verifiedQuota.amount.Load() != 0 {
			t.Error("a keyspace at rest keeps tokens")
		}
	})
}

func TestTheDecoyTakesAsLongAsAPassword(t *testing.T) {
	cost, _ := bcrypt.Cost([]byte(decoyHash))
	err := bcrypt.CompareHashAndPassword([]byte(decoyHash), nil)
	if cost != bcrypt.DefaultCost || !errors.Is(err, bcrypt.ErrMismatchedHashAndPassword) {
		t.Errorf("cost %d, %v", cost, err)
	}
}

func TestLearnedTokensLeaveCapacityForLocalOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := tokensInUse{verifiedQuota: gauge{limit: 2}, learnedQuota: gauge{limit: 2}}
		for i := range byte(9) {
			d := tokenDigest{i}
			u.learn(tokenUse{Digest: d[:]})
		}

		for _, d := range []tokenDigest{digestOf("local"), {0}} {
			u.add(d, time.Now())
			if !u.use(d, time.Now()) {
				t.Errorf("token %x did not fit", d)
			}
		}

		time.Sleep(tokenTTL - time.Second)
		u.add(tokenDigest{1}, time.Now())
		time.Sleep(time.Minute)
		if !u.isLive(tokenDigest{1}) {
			t.Error("a use at a full node has not prolonged a learned token")
		}

		time.Sleep(2 * tokenTTL)
		local, learned := u.verifiedQuota.amount.Load(), u.learnedQuota.amount.Load()
		if local != 0 || learned != 0 {
			t.Errorf("%d local and %d learned tokens are still counted", local, learned)
		}
	})
}

func TestASecondTimeoutRefusesNoToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q tokenLookup
		for i, step := range []struct {
			node              wire.NodeID
			answered, settles bool
		}{
			{1, false, false},
			{1, false, false},
			{2, false, false},
			{1, true, true},
			{1, false, false},
			{1, false, false},
			{1, false, true},
		} {
			time.Sleep(time.Minute)
			if q.recordReply(step.node, step.answered) != step.settles {
				t.Errorf("step %d: want %+v", i, step)
			}
		}
	})
}
