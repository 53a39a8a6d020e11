//go:build programs && linux && manual

package programs

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"flotilla/integration/etcd/rig"
)

// addresses are those of the machines' subnet. Clients list them all, although one is always
// vacant. A machine with a new id takes the vacant one.
var addresses = []string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"}

// everyAddress returns format with each of the addresses.
func everyAddress(format string) (list []string) {
	for _, ip := range addresses {
		list = append(list, fmt.Sprintf(format, ip))
	}
	return list
}

// A machine is a host with a node of flotilla, and the daemon that renews its certificate.
type machine struct {
	*host
	// number is the last byte of its address.
	id, number  int
	certificate *holder
}

// foundCluster starts three machines, and gives the cluster the settings of one that runs
// unattended.
func (y *year) foundCluster() {
	y.spare, y.lastID = 4, 3
	initial := fmt.Sprintf("1=%s:7400,2=%s:7400,3=%s:7400", addresses[0], addresses[1], addresses[2])
	for id := 1; id <= y.lastID; id++ {
		y.admitNode(id, id)
		y.machines = append(y.machines, y.startMachine(id, id, "--initial-cluster", initial))
	}
	for _, m := range y.machines {
		y.awaitWhole(m)
	}
	y.admin("cluster", "set", "remove-after", "10s")
	y.admin("cluster", "set", "compaction", "5m", "--yes")
}

func provisionerOf(id int) string { return "node-" + strconv.Itoa(id) }

func (y *year) admitNode(id, number int) {
	y.ca.admit(provisionerOf(id), "/node/"+strconv.Itoa(id), addresses[number-1])
}

// startMachine starts a machine with an empty disk and a new key. origin are the flags by which it
// finds the cluster.
func (y *year) startMachine(id, number int, origin ...string) *machine {
	name := fmt.Sprintf("node%d-%d", id, len(y.ca.holders)) // no other machine has had this name
	m := &machine{host: y.host(name, number), id: id, number: number}
	// The neighbours would send to the hardware address of the last machine with this address.
	y.forgetNeighbours()
	m.certificate = y.ca.issue(name+"-tls", provisionerOf(id), "node", m.on())
	y.start(name, slices.Concat(m.on(
		"env", "AWS_CA_BUNDLE="+bucketCertificate, path(y.T, rig.Flotilla), "serve",
		"--node-id", strconv.Itoa(id),
		"--data", name,
		"--tls-dir", m.certificate.dir(),
		"--listen", m.ip+":7400",
		"--etcd-listen", m.ip+":2379",
		"--etcd-watch-progress-interval", "5s",
	), origin)...)
	return m
}

// forgetNeighbours empties the caches of ARP, as the announcement of a new machine would.
func (y *year) forgetNeighbours() {
	y.run("ip", "neighbour", "flush", "all")
	y.run("ip", "-all", "netns", "exec", "ip", "neighbour", "flush", "all")
}

// destroy kills a machine without warning. Its disk is never used again.
func (y *year) destroy(m *machine) {
	y.say("%s is destroyed", m.name)
	y.ca.retire(m.certificate)
	y.ledger.noteDeath(m.ip)
	m.signal(syscall.SIGKILL)
	y.until(m.name+" has no process", func() error {
		if pids := y.run("ip", "netns", "pids", m.name); pids != "" {
			return errors.New("it has " + pids)
		}
		return nil
	})
	y.ip("link delete "+m.name, "netns delete "+m.name)
}

// replaceWithOwnID returns the event in which an empty machine takes the id and the address of the
// one in this place of year.machines.
func replaceWithOwnID(place int) func(*year) {
	return func(y *year) {
		old := y.machines[place]
		y.destroy(old)
		y.join(place, old.id, old.number)
	}
}

// replaceWithNewID is like replaceWithOwnID, but the machine has another id and address. Nobody
// tells the cluster that the old one is gone.
func replaceWithNewID(place int) func(*year) {
	return func(y *year) {
		old, number := y.machines[place], y.spare
		y.destroy(old)
		y.ca.shutOut(provisionerOf(old.id))
		y.spare = old.number
		y.lastID++
		y.admitNode(y.lastID, number)
		y.join(place, y.lastID, number)
	}
}

func (y *year) join(place, id, number int) {
	others := slices.Delete(everyAddress("%s:7400"), number-1, number)
	y.machines[place] = y.startMachine(id, number, "--join", strings.Join(others, ","))
	y.awaitWhole(y.machines[place])
}

// awaitWhole is the only wait between one replacement and the next.
func (y *year) awaitWhole(m *machine) {
	y.await(m.name+" answers /readyz?whole", func() error {
		answer, err := y.try(m.on("curl", "-sS", "--fail-with-body", "http://127.0.0.1:7480/readyz?whole&verbose")...)
		if err != nil {
			return fmt.Errorf("%w: %s", err, answer)
		}
		return nil
	})
}

// operator returns the command line of flotilla with the administrator's certificate.
func (y *year) operator(args ...string) []string {
	return slices.Concat([]string{"env", "AWS_CA_BUNDLE=" + bucketCertificate, path(y.T, rig.Flotilla)}, args, []string{
		"--endpoints", strings.Join(everyAddress("%s:7400"), ","), "--tls-dir", "admin", "--timeout", "1m",
	})
}

// admin runs a command of flotilla, which must succeed at the first try.
func (y *year) admin(args ...string) string {
	y.Helper()
	return y.run(y.operator(args...)...)
}
