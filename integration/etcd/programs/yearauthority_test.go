//go:build programs && linux && manual

package programs

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// validity is how long each certificate of the year lasts.
const validity = 2 * time.Minute

const (
	authorityURL = "https://" + ownIP + ":9000"
	stepPath     = home + "/step"
	rootFile     = stepPath + "/certs/root_ca.crt"
	passwordFile = home + "/step-password"
	// The programs are copied here, where the user nobody can run them.
	stepPrograms = "/run/step"
)

// An authority is a step-ca that is set up as docs/renewal.md says.
type authority struct {
	w       *sandbox
	process *os.Process
	holders []*holder
}

// A holder has a certificate, which a daemon of step renews.
type holder struct {
	// name is that of its directory and its daemon's log.
	name, provisioner string
	cert, key         string
	daemon            *os.Process
	// until is zero while the daemon runs.
	since, until time.Time
}

func (h *holder) dir() string { return filepath.Join(home, h.name) }

func (w *sandbox) startAuthority() *authority {
	built := os.Getenv("STEP_BIN")
	if built == "" {
		w.Fatal("run this test with scripts/year.sh")
	}
	w.run("install", "-D", "-t", stepPrograms, filepath.Join(built, "step"), filepath.Join(built, "step-ca"))
	template, err := os.ReadFile("../../../deploy/step-ca.tpl")
	w.must(err)
	w.write("step-ca.tpl", string(template))
	w.write(filepath.Base(passwordFile), "a test's password")

	a := &authority{w: w}
	a.step("ca", "init", "--deployment-type", "standalone", "--name", "flotilla", "--dns", ownIP,
		"--address", ownIP+":9000", "--provisioner", "first", "--password-file", passwordFile)
	w.must(os.Remove(stepPath + "/secrets/root_ca_key"))
	a.addProvisioner("admin", "/client")
	a.step("ca", "provisioner", "remove", "first")
	a.process = w.start("step-ca", "env", "STEPPATH="+stepPath,
		stepPrograms+"/step-ca", stepPath+"/config/ca.json", "--password-file", passwordFile)
	a.awaitProvisioner("admin", true)
	a.issue("admin", "admin", "client", nil)
	return a
}

// step runs a command on the authority's own machine.
func (a *authority) step(args ...string) string {
	a.w.Helper()
	return a.w.run(append([]string{"env", "STEPPATH=" + stepPath, stepPrograms + "/step"}, args...)...)
}

func (a *authority) addProvisioner(name, uriPath string, hosts ...string) {
	data := a.w.write(name+".json", settings{"uri": "flotilla://flotilla" + uriPath, "hosts": hosts})
	a.step("ca", "provisioner", "add", name, "--type", "JWK", "--create", "--password-file", passwordFile,
		"--x509-template", home+"/step-ca.tpl", "--x509-template-data", data,
		"--x509-min-dur", "1m", "--x509-default-dur", validity.String(), "--allow-renewal-after-expiry")
}

// admit gives a new holder its provisioner.
func (a *authority) admit(provisioner, uriPath string, hosts ...string) {
	a.addProvisioner(provisioner, uriPath, hosts...)
	a.w.must(a.process.Signal(syscall.SIGHUP))
	a.awaitProvisioner(provisioner, true)
}

// shutOut ends the renewals of a provisioner's certificates.
func (a *authority) shutOut(provisioner string) {
	a.step("ca", "provisioner", "remove", provisioner)
	a.w.must(a.process.Signal(syscall.SIGHUP))
	a.awaitProvisioner(provisioner, false)
}

// awaitProvisioner waits until the running step-ca has the provisioner, or no longer has it.
func (a *authority) awaitProvisioner(name string, wanted bool) {
	a.w.until("step-ca has loaded the change of "+name, func() error {
		list, err := a.w.try(stepPrograms+"/step", "ca", "provisioner", "list",
			"--ca-url", authorityURL, "--root", rootFile)
		if err == nil && strings.Contains(list, `"`+name+`"`) != wanted {
			return os.ErrNotExist
		}
		return err
	})
}

// issue makes the directory name with a new key and its certificate, and starts the daemon. kind is
// "node" or "client", and names the files. The holder's commands are prefixed with on, which says
// where they run. The files belong to nobody, as whom Patroni runs.
func (a *authority) issue(name, provisioner, kind string, on []string) *holder {
	h := &holder{name: name, provisioner: provisioner, since: time.Now()}
	h.cert, h.key = filepath.Join(h.dir(), kind+".crt"), filepath.Join(h.dir(), kind+".key")
	root := filepath.Join(h.dir(), "ca.crt")
	a.w.run("install", "-d", "-o", "nobody", h.dir())
	a.w.run("install", "-m", "644", rootFile, root)
	token := a.step("ca", "token", name, "--provisioner", provisioner, "--provisioner-password-file", passwordFile)

	ca := slices.Concat(on, []string{
		"setpriv", "--reuid", "nobody", "--regid", "nogroup", "--clear-groups",
		"env", "STEPPATH=" + h.dir(), stepPrograms + "/step", "ca",
	})
	files := []string{"--ca-url", authorityURL, "--root", root, h.cert, h.key}
	a.w.run(slices.Concat(ca, []string{"certificate", "--token", strings.TrimSpace(token), name}, files)...)
	h.daemon = a.w.start(name, slices.Concat(ca, []string{"renew", "--daemon"}, files)...)
	a.holders = append(a.holders, h)
	return h
}

// admitTenant returns the holder of a certificate that opens only this keyspace.
func (a *authority) admitTenant(keyspace string) *holder {
	a.admit(keyspace, "/client/keyspace/"+keyspace)
	return a.issue(keyspace+"-tls", keyspace, "client", nil)
}

// retire ends the holder's daemon.
func (a *authority) retire(h *holder) {
	a.w.must(h.daemon.Kill())
	h.until = time.Now()
}

// judgeRenewals makes sure that the year has lived on short certificates: every holder has renewed
// at least once for each validity, and its last certificate is a short one too.
func (y *year) judgeRenewals() {
	total := 0
	for _, h := range y.ca.holders {
		until := h.until
		if until.IsZero() {
			until = time.Now()
		}
		renewals := strings.Count(y.log(h.name), "certificate renewed")
		total += renewals
		if lived := until.Sub(h.since); renewals < int(lived/validity) {
			y.Errorf("%s has renewed %d times in %v", h.name, renewals, lived)
		}

		pair, err := tls.LoadX509KeyPair(h.cert, h.key)
		y.must(err)
		if left := pair.Leaf.NotAfter.Sub(until); left <= 0 || left > validity+time.Second {
			y.Errorf("the last certificate of %s had %v left", h.name, left)
		}
	}
	y.say("%d holders have renewed %d certificates", len(y.ca.holders), total)
}
