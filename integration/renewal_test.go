//go:build e2e && long

package integration

import (
	"context"
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strings"
	"testing"
	"time"
)

// A cluster of docs/install.md takes the steps of "Rotate the CA" in docs/security.md, with
// step-ca's root as the new CA, while a tenant writes.
func TestClusterMovesToStepCA(t *testing.T) {
	r := newRenewalRunner(t, shortValidity)
	r.runBlocks(blocksToRun(t, "docs/install.md", readSource(t, "docs/install.md")))
	r.runBlocks(blocksToRun(t, "docs/tenants.md", readSource(t, "docs/tenants.md"))[:1])
	var load WriteLoad
	stop := r.startLoad(&load, "before")
	r.awaitWrites(&load, "before the move")

	// First the founders get join in place of their list.
	for id, others := range map[int]string{
		1: "10.0.0.2:7400,10.0.0.3:7400",
		2: "10.0.0.1:7400,10.0.0.3:7400",
		3: "10.0.0.1:7400,10.0.0.2:7400",
	} {
		r.must("sed -i 's/^initial-cluster:.*/join: %s/' machine-%d/flotilla.yaml", others, id)
	}

	// Step 1: all trust both CAs. The tenant's program reads ca.crt only when it starts.
	for _, h := range allHolders {
		r.must("cat authority/certs/root_ca.crt >>%s/ca.crt", h.dir)
	}
	r.reloadNodes()
	stop()
	stop = r.startLoad(&load, "during")
	r.awaitWrites(&load, "after step 1")

	// Step 2: all show certificates of step-ca.
	for _, h := range allHolders {
		r.issue(h, "new-"+h.provisioner)
		r.must("cp new-%s/%s.* %s", h.provisioner, h.kind, h.dir)
		r.startDaemon(h)
	}
	r.reloadNodes()
	r.awaitWrites(&load, "after step 2")

	// Step 3: nobody trusts the old CA.
	for _, h := range allHolders {
		r.must("cp authority/certs/root_ca.crt %s/ca.crt", h.dir)
	}
	r.reloadNodes()
	r.awaitWrites(&load, "after step 3")

	r.outlivePresentCertificates()
	r.awaitWrites(&load, "with renewed certificates")
	acked, unknown, _ := load.Counts()
	t.Logf("the move: %d puts acknowledged, %d failed or cut off by the restart", acked, unknown)

	r.controlNodes("kill-node 3")
	r.must("rm -r machine-3/data")
	r.controlNodes("start-node 3")
	r.awaitHealthy()
	r.awaitWrites(&load, "after the founder's return")
	stop()

	// Without node 1, every read needs the founder that was wiped.
	r.controlNodes("kill-node 1")
	must(t, load.Verify(t.Context(), r.dial(tenantHolder, 3)))
}

// Nobody does anything but start step-ca again.
func TestClusterHealsAfterAnOutageOfStepCA(t *testing.T) {
	r := newRenewalRunner(t, shortValidity)
	r.install()
	var load WriteLoad
	stop := r.startLoad(&load, "key")
	r.awaitWrites(&load, "before the outage")

	r.running["step-ca"].kill()
	r.outlivePresentCertificates()
	if err := r.tryPut(tenantHolder); err == nil {
		t.Fatal("the tenant writes although every certificate has expired")
	}

	stepCA := r.sections[startStepCA]
	r.runBlocks(stepCA[len(stepCA)-1:])
	back := time.Now()
	r.eventually("every holder has renewed", func(context.Context) error {
		for _, h := range allHolders {
			if time.Now().After(r.certificate(h).NotAfter) {
				return fmt.Errorf("%s has not", h.provisioner)
			}
		}
		return nil
	})
	r.awaitWrites(&load, "after the outage")
	r.awaitHealthy()
	t.Logf("healed %v after step-ca came back", time.Since(back).Round(time.Second))

	stop()
	must(t, load.Verify(t.Context(), r.dial(tenantHolder, 1)))
}

// The certificates have the page's validity, so that no expiry does the work of the revocation.
func TestHolderThatIsShutOutStaysOut(t *testing.T) {
	r := newRenewalRunner(t, pageValidity)
	r.install()
	predecessor := holder{tenantHolder.provisioner, "client", "predecessor"}
	r.must("cp -Rp %s %s", tenantHolder.dir, predecessor.dir)
	r.mustRenew(tenantHolder)
	former := []holder{predecessor, tenantHolder}
	for _, h := range former {
		r.awaitPut(h)
	}
	staysOut := func(when string) {
		for _, h := range former {
			if out, err := r.renewNow(h); err == nil || !strings.Contains(out, "authorization") {
				t.Fatalf("%s, the renewal in %s ends with %v:\n%s", when, h.dir, err, out)
			}
			if err := r.tryPut(h); !strings.Contains(fmt.Sprint(err), "revoked") {
				t.Fatalf("%s, the put with %s ends with %v", when, h.dir, err)
			}
		}
	}

	r.follow(shutOut)
	staysOut("after the revocation")

	// The keyspace's name passes to another tenant, who gets a provisioner of another name.
	r.must("flotilla keyspace delete team-a --revoke --yes")
	r.must("flotilla keyspace reuse team-a")
	revoked := time.Now()
	r.must("flotilla keyspace create team-a")
	successor := holder{"team-a-2028", "client", "successor"}
	r.addClient(successor, "/keyspace/team-a")
	time.Sleep(time.Until(revoked.Add(time.Minute + time.Second))) // as the page says
	r.issue(successor, successor.dir)
	r.awaitPut(successor)
	staysOut("after the name was used again")
}

// An administrator has no name that covers its certificates, so they are revoked as
// docs/reference/access.md says.
func TestAdministratorIsShutOutBySerials(t *testing.T) {
	r := newRenewalRunner(t, pageValidity)
	r.install()
	first, second := holder{"bob", "client", "bob-1"}, holder{"bob", "client", "bob-2"}
	r.addClient(first, "")
	r.issue(first, first.dir)
	r.must("cp -Rp %s %s", first.dir, second.dir)
	r.mustRenew(second)
	for _, h := range []holder{first, second} {
		r.must("flotilla keyspace list --tls-dir %s", h.dir)
	}

	r.runBlocks(r.blocks(shutOut, tenantHolder.provisioner, "bob")[:2])
	log, _ := r.running["step-ca"].output()
	for _, m := range regexp.MustCompile(`provisioner="bob .* serial=(\d+)`).FindAllStringSubmatch(log, -1) {
		serial, _ := new(big.Int).SetString(m[1], 10)
		r.must("flotilla cert revoke %X", serial)
	}
	r.must("flotilla cluster confirm")
	for _, h := range []holder{first, second} {
		out, err := r.run("flotilla keyspace list --tls-dir " + h.dir)
		if err == nil || !strings.Contains(out, "revoked") {
			t.Errorf("the command with %s ends with %v:\n%s", h.dir, err, out)
		}
	}
}

func TestTemplateGivesAHolderOnlyItsOwnRole(t *testing.T) {
	r := newRenewalRunner(t, pageValidity)
	r.runBlocks(r.blocks(
		firstCertificate,
		"token node-1", "token node-1 --san flotilla://flotilla/client --san localhost",
		"--provisioner node-1", "--provisioner "+tenantHolder.provisioner,
	))
	c := r.certificate(holder{kind: "node", dir: "tls-1"})
	if got := fmt.Sprint(c.URIs, c.DNSNames); got != "[flotilla://flotilla/client/keyspace/team-a] []" {
		t.Errorf("the certificate has the names %s", got)
	}
	if names := r.must("step ca provisioner list | jq -r '.[].name'"); strings.Contains(names, "first") {
		t.Errorf("the provisioner without a template is among\n%s", names)
	}
}

func TestNodeStartsAfterAChangeOfKey(t *testing.T) {
	r := newRenewalRunner(t, shortValidity)
	r.install()
	node := nodeHolders[0]
	before := r.certificate(node)
	r.running[node.provisioner].kill()
	r.runBlocks([]block{{language: "sh", text: onHoldersMachine(r.sections[changeKey][0].text)}})
	r.startDaemon(node)
	r.await(step{"the daemon", "... certificate renewed, ..."}, r.running[node.provisioner].output)
	if string(r.certificate(node).RawSubjectPublicKeyInfo) == string(before.RawSubjectPublicKeyInfo) {
		t.Error("the key is the old one")
	}

	r.controlNodes("kill-node 1")
	r.controlNodes("start-node 1")
	r.awaitHealthy()
}

// addClient adds a further holder with the page's function. role follows /client in its URI.
func (r *renewalRunner) addClient(h holder, role string) {
	r.must(`add_holder %s '{"uri": "flotilla://flotilla/client%s"}'
		kill -HUP "$(cat step-ca.pid)"`, h.provisioner, role)
}

func (r *renewalRunner) mustRenew(h holder) {
	if out, err := r.renewNow(h); err != nil {
		r.t.Fatalf("renew %s: %v\n%s", h.dir, err, out)
	}
}

// tryPut makes one put as h at each node, on new connections. It returns nil if any succeeds.
func (r *renewalRunner) tryPut(h holder) error {
	var errs []error
	for i := range nodeHolders {
		_, err := r.dial(h, i+1).Put(bounded(r.t), "probe", nil, nil)
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (r *renewalRunner) awaitPut(h holder) {
	r.eventually("a put with "+h.dir, func(context.Context) error { return r.tryPut(h) })
}
