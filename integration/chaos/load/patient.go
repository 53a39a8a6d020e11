package load

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/judge"
	"flotilla/internal/testutil/history"
)

const (
	// patientTimeout is longer than the 7 s after which a node gives a request up. So a write that
	// fails was failed by the node, and not by its client.
	patientTimeout = 10 * time.Second
	// patientInterval is the mean pause between two puts of a patient writer. It is well below the
	// time that an election takes, so that each writer has a put under way in each election.
	patientInterval = 300 * time.Millisecond
	// reservesPerNode is how many more patient writers each node has in a keyspace. They write only
	// during a rush, and look every reserveInterval whether there is one.
	reservesPerNode = 7
	reserveInterval = 40 * time.Millisecond
)

// PatientKeyspaces returns the names of the keyspaces that have patient writers, if any.
func (l *Load) PatientKeyspaces() []string { return l.patientKeyspaces }

// Rush has more patient writers put for the time d, almost without a pause. A fault in that time
// meets puts at every stage. Otherwise it would seldom meet one that the leader has received and
// not answered.
func (l *Load) Rush(d time.Duration) { l.rushEnd.Store(new(time.Now().Add(d))) }

func (l *Load) rushes() bool {
	end := l.rushEnd.Load()
	return end != nil && time.Now().Before(*end)
}

// startPatient starts the patient writers for each node, in each of their keyspaces.
func (l *Load) startPatient(ctx context.Context) error {
	for _, name := range []string{firstKeyspace, secondKeyspace} {
		k, err := l.longLivedKeyspace(ctx, name)
		if err != nil {
			return err
		}
		l.patientKeyspaces = append(l.patientKeyspaces, k.name)
		// One more position is for a node that joins.
		for position := range len(l.cfg.Nodes()) + 1 {
			for number := range 1 + reservesPerNode {
				p := &patient{
					keyspace:  k,
					position:  position,
					isReserve: number > 0,
					prefix:    fmt.Sprintf("%s/%d/%d/", l.uniqueName("patient"), position, number),
					puts:      l.board.NewPutCounts(k.name),
				}
				l.finalChecks = append(l.finalChecks, p.readBack)
				l.tasks.Go(p.keepWriting)
			}
		}
	}
	return nil
}

// patient is a client that puts one key again and again at one node, and waits for each answer. The
// key's version says how many puts were applied.
//
// After a put with an unknown outcome it takes a new key. Otherwise a put that was never applied
// would hide a later one that was applied twice.
type patient struct {
	*keyspace
	position  int  // of its node among the members
	isReserve bool // it writes only during a rush
	prefix    string
	puts      *judge.PutCounts
}

func (p *patient) keepWriting() {
	l := p.load
	r := l.random("patient", p.name, p.prefix)
	interval := patientInterval
	if p.isReserve {
		interval = reserveInterval
	}
	for keyNumber := 0; l.pace(l.running, jitter(r, interval)); {
		if p.isReserve && !l.rushes() {
			continue
		}
		nodes := p.nodes()
		if p.position >= len(nodes) || !p.reaches(nodes[p.position]) {
			continue
		}
		if p.put(nodes[p.position], fmt.Sprint(p.prefix, keyNumber)) == history.Unknown {
			keyNumber++
		}
	}
}

// reaches reports whether there is a connection to n. A put without one would say nothing about
// the node.
func (p *patient) reaches(n Node) bool {
	ctx, cancel := context.WithTimeout(p.load.running, requestTimeout)
	defer cancel()
	_, err := p.connTo(ctx, n)
	return err == nil
}

func (p *patient) put(n Node, key string) history.Outcome {
	version := int64(1)
	send := func(ctx context.Context, conn *grpc.ClientConn) error {
		put, err := kvOf(conn).Put(ctx, key, p.load.uniqueValue(), clientv3.WithPrevKV())
		if err == nil && put.PrevKv != nil {
			version = put.PrevKv.Version + 1
		}
		return err
	}
	outcome, _ := p.request(Sample{Workload: Patient, Write: true}, n, patientTimeout, send)
	p.puts.Put(key, outcome, version)
	return outcome
}

// readBack has the last versions of the writer's keys judged.
func (p *patient) readBack() {
	r := p.load.random("patient reads", p.name, p.position)
	err := retry(p.load.ctx, refusalTimeout, func(ctx context.Context) error {
		conn, err := p.connTo(ctx, pick(r, p.nodes()))
		if err != nil {
			return err
		}
		got, err := kvOf(conn).Get(ctx, p.prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}

		versions := map[string]int64{}
		for _, kv := range got.Kvs {
			versions[string(kv.Key)] = kv.Version
		}
		p.puts.ReadAll(versions)
		return nil
	})
	if err != nil {
		p.load.board.Reject(judge.AppliedOnce, "undecided: %v", err)
	}
}
