// Package helm implements the jobs of the Helm chart in deploy/helm. The pods run a plain "flotilla
// serve". The jobs decide which node each pod is, record that in the roster (a ConfigMap), and
// provide the certificates (deploy/DESIGN.md#the-helm-chart).
//
// Helm calls Prepare before it changes the StatefulSet, and Finish afterwards. After a disaster,
// Recover or Restore runs between those two. Certificates are renewed by the controller, which
// calls RenewDue, or else by a CronJob that calls Renew. Each job may be repeated after it was
// cut short.
//
// A pod is identified by its ordinal, its number in the StatefulSet, and a claim is a pod's
// PersistentVolumeClaim. The type roster (roster.go) has the node id of each pod. A job that finds
// the roster changed by another job starts again (repeatIfOvertaken).
//
// The names of objects and the ports must agree with the chart's templates.
package helm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/format/level"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

const (
	// MaxReplicas is the largest number of nodes with which a cluster can be installed.
	MaxReplicas = 64
	// answerTimeout is how long a cluster has to answer before it counts as down. That is several
	// elections.
	answerTimeout = 15 * time.Second
	// pollInterval is the interval between two polls of something that is awaited.
	pollInterval = time.Second
)

// Nodes is a connection to the running cluster. *client.Client implements it. Its methods are
// called from one goroutine, except for those that declared.Target requires to be safe for
// concurrent use.
type Nodes interface {
	Status(context.Context) (client.Status, error)
	Survey(context.Context) (client.Status, error)
	RemoveNode(context.Context, wire.NodeID) error
	UndrainNode(context.Context, wire.NodeID) error
	BackupSettings(context.Context) (catalog.Backup, error)
	ConfigureBackup(context.Context, catalog.Backup) error
	Revocations(context.Context) ([]catalog.Revocation, error)
	declared.Target
	Close() error
}

// Release is one installation of the chart.
type Release struct {
	// Name is the name of the StatefulSet, and the prefix of the name of every other object.
	Name string
	// Domain is the DNS domain of Kubernetes, like cluster.local.
	Domain string
	// Cluster is the cluster's name, which the certificates carry.
	Cluster string
	// Hosts are further names and addresses under which clients reach the nodes.
	Hosts []string
	// Keyspaces are the names of the keyspaces that must exist. Each gets a Secret for its clients.
	Keyspaces []string
	// Validity is the lifetime of a certificate.
	Validity time.Duration
	// Issuer is the cert-manager issuer that makes the certificates. If it has no name, the jobs
	// make them.
	Issuer Issuer
	// UpgradeLevel is the upgrade level to which Finish raises the cluster. If it is 0, the level
	// stays as it is.
	UpgradeLevel level.Level
	// RestoreClaim is nil, unless Restore is going to run after Prepare. It then holds the spec of
	// the pods' claims, because a restore needs a volume before the pods exist.
	RestoreClaim json.RawMessage

	API *KubeClient
	// Dial connects to the nodes.
	Dial func(context.Context, client.Config) (Nodes, error)
	Log  *slog.Logger
	// Revoked may be nil. It returns the cluster's revocations if the caller knows them, which
	// saves a renewal its own connection.
	Revoked func() (_ []catalog.Revocation, known bool)

	// Tests set these, to reach the pods without DNS and to wait less.
	dialHTTP        func(ctx context.Context, network, addr string) (net.Conn, error)
	evidenceTimeout time.Duration
}

// RefusalError is the error of a job that refuses to go on. What is the problem, and Next says what
// the operator can do.
type RefusalError struct{ What, Next string }

// Error returns e.What.
func (e *RefusalError) Error() string { return e.What }

// Prepare makes everything ready for a StatefulSet with the number of pods in replicas. It removes
// the nodes of the pods that are to be deleted, and gives each other pod its node id and
// certificate. If the number of pods stays the same, the cluster need not answer, because an
// upgrade may be what repairs it.
func (r *Release) Prepare(ctx context.Context, replicas int) error {
	return r.repeatIfOvertaken(func() error { return r.prepare(ctx, replicas) })
}

// prepare is one try of Prepare. It has these steps:
//
//  1. It reads the roster, or rebuilds a lost one from the nodes' certificates.
//  2. It provides the administrator's certificate, with which the job connects to the cluster.
//  3. If the cluster exists, it removes the nodes of the pods that are to be deleted (resize).
//  4. It stores the new roster, and provides all other certificates (provideForPods).
func (r *Release) prepare(ctx context.Context, replicas int) error {
	podRoster, err := r.readRoster(ctx)
	if err != nil {
		return err
	}
	// There is no roster. Either this is a new installation, or the roster was lost. In the second
	// case the nodes' certificates still say which node each pod is.
	if podRoster.Replicas == 0 {
		if err := r.recoverRoster(ctx, podRoster); err != nil {
			return err
		}
	}

	// The release is fresh if nothing is left of an earlier installation: no roster, no certificate
	// of a node, and none of the administrator.
	_, err = r.readSecret(ctx, r.adminCert().secret)
	fresh := podRoster.Replicas == 0 && errors.Is(err, ErrNotFound)
	// Only a fresh release may get a new CA, and only if no restore follows, because the tenants of
	// a restored cluster trust only its old CA.
	mayCreateCA := fresh && r.RestoreClaim == nil
	certIssuer, err := r.openIssuer(ctx, mayCreateCA)
	if err != nil {
		return err
	}
	if err := r.refuseRenaming(ctx, podRoster); err != nil {
		return err
	}

	if err := r.noteKeyspaces(ctx, podRoster); err != nil {
		return err
	}
	if err := r.ensureCertificates(ctx, certIssuer, r.adminCert()); err != nil {
		return err
	}
	// If the jobs make the certificates with the release's own CA, and the cluster has served
	// (Founding is no longer set), replace the certificates that were revoked.
	if own, ok := certIssuer.(*caIssuer); ok && podRoster.Replicas > 0 && !podRoster.Founding {
		if err := own.replaceRevoked(ctx, podRoster); err != nil {
			return err
		}
	}

	// A restore needs the first pod's volume before there are pods.
	if err := r.provideClaim(ctx); err != nil {
		return err
	}
	if !fresh {
		if err := r.resize(ctx, podRoster, replicas); err != nil {
			return err
		}
	}
	return r.provideForPods(ctx, certIssuer, podRoster, replicas)
}

// provideForPods stores the roster for the given number of pods, and brings the certificates of the
// nodes and the keyspaces in line with it.
func (r *Release) provideForPods(ctx context.Context, certIssuer issuer, podRoster *roster, replicas int) error {
	noRosterYet := podRoster.Replicas == 0
	podRoster.setReplicas(replicas)
	// Store the first roster before any node has a certificate. Otherwise recoverRoster would take
	// an installation that was cut short for an old cluster.
	if noRosterYet {
		podRoster.Founding = r.RestoreClaim == nil
		if err := r.writeRoster(ctx, podRoster); err != nil {
			return err
		}
	}

	// Give the pods their certificates, and delete the certificates of the pods that are removed.
	if err := r.ensureCertificates(ctx, certIssuer, r.metricsAndNodeCerts(podRoster)...); err != nil {
		return err
	}
	for ordinal := replicas; ordinal < len(podRoster.IDs); ordinal++ {
		if err := certIssuer.remove(ctx, r.nodeCert(podRoster, ordinal)); err != nil {
			return err
		}
	}

	if err := r.writeRoster(ctx, podRoster); err != nil {
		return err
	}
	if err := r.ensureCertificates(ctx, certIssuer, r.keyspaceCertificates()...); err != nil {
		return err
	}
	// Mark the Secrets, so that deployment tools do not delete them.
	return r.keepSecrets(ctx, podRoster)
}

// refuseRenaming fails if a bootstrapped cluster would get another name or other addresses, as
// after a helm upgrade that leaves out the values of the installation. It takes the present name
// and addresses from the first node's certificate.
func (r *Release) refuseRenaming(ctx context.Context, podRoster *roster) error {
	leaf, name, err := r.readNodeCertificate(ctx, 0)
	if leaf == nil || (name.Cluster == r.Cluster && slices.Contains(leaf.DNSNames, r.host(0))) {
		return err
	}
	if podRoster.Founding {
		// The cluster has never served, so it may still be renamed, unless a pod runs. That pod has
		// written the old addresses to its volume, and would refuse the new ones.
		if !r.anyPodAnswers(ctx, podRoster.Replicas) {
			return nil
		}
		return &RefusalError{
			fmt.Sprintf("the pods have started with other addresses than %s, and their volumes keep those: %v",
				r.host(0), leaf.DNSNames),
			"if the value 'clusterDomain' was wrong, so that the cluster has never served, " + r.reinstallAdvice(),
		}
	}

	return &RefusalError{
		fmt.Sprintf("the nodes were not set up as cluster %s at %s: the Secret %s is for cluster %s and %v",
			r.Cluster, r.host(0), r.nodeSecret(0), name.Cluster, leaf.DNSNames),
		"give the values 'cluster' and 'clusterDomain' of the installation",
	}
}

// resize brings podRoster up to date with the cluster. It removes the nodes of the pods whose
// ordinal is replicas or higher, and waits until they are gone.
func (r *Release) resize(ctx context.Context, podRoster *roster, replicas int) error {
	nodes, st, err := r.connect(ctx, max(podRoster.Replicas, replicas))
	if errors.Is(err, client.ErrOldNode) {
		return oldPodsError()
	} else if err != nil {
		return r.refuseResizeWhileDown(podRoster, replicas, err)
	}
	defer nodes.Close()

	if err := checkImageFits(ctx, nodes); err != nil {
		return err
	}
	podRoster.updateFromStatus(st, r.address)
	stay, leave := podRoster.split(st, replicas)
	if err := refuseTooFewNodes(ctx, nodes, st, stay, leave); err != nil {
		return err
	}

	for _, n := range stay {
		if n.State == "leaving" { // an earlier try to shrink was cancelled
			if err := nodes.UndrainNode(ctx, n.ID); err != nil {
				return err
			}
		}
	}

	// Remove all before waiting, so that no replica moves to a node that is about to go.
	for _, n := range leave {
		if err := nodes.RemoveNode(ctx, n.ID); err != nil {
			return err
		}
	}

	return r.await(ctx, func() error {
		st, err = nodes.Status(ctx)
		if err != nil {
			return err
		}
		podRoster.updateFromStatus(st, r.address)
		_, leave = podRoster.split(st, replicas)
		if len(leave) > 0 {
			return fmt.Errorf("node %d is %s, and has %s left",
				leave[0].ID, leave[0].State, phrase.Plural(leave[0].Replicas, "replica"))
		}
		return nil
	})
}

// refuseResizeWhileDown decides what happens if connecting to the cluster has failed with cause. It
// returns nil if the job may go on, which it may only if the number of pods does not change.
func (r *Release) refuseResizeWhileDown(podRoster *roster, replicas int, cause error) error {
	if podRoster.Replicas == 0 || podRoster.Replicas == replicas {
		r.Log.Warn("the cluster does not answer, so its members are not checked", "error", cause)
		return nil
	}
	if podRoster.Founding {
		return &RefusalError{
			fmt.Sprintf("the cluster is being bootstrapped with %d pods, and waits for all of them: %v",
				podRoster.Replicas, cause),
			"get them running and keep replicas as it was; or, if it has never served, " + r.reinstallAdvice(),
		}
	}
	return &RefusalError{
		fmt.Sprintf("the number of pods changes only while the cluster answers: %v", cause),
		fmt.Sprintf("keep replicas at %d until the cluster has a quorum", podRoster.Replicas),
	}
}

// refuseTooFewNodes fails if nodes are to leave, and a data group wants more voters than the
// remaining nodes can hold. The cluster itself would not refuse that, and would go on with fewer
// voters. A pod whose node is drained, removed or has never started (the state "listed") holds no
// replicas.
func refuseTooFewNodes(ctx context.Context, nodes Nodes, st client.Status, stay, leave []client.NodeStatus) error {
	eligible := 0
	for _, n := range stay {
		if n.State != "draining" && n.State != "listed" {
			eligible++
		}
	}

	for _, g := range st.Groups {
		if len(leave) > 0 && g.ID != wire.MetadataGroup && len(g.WantedVoters) > eligible {
			ctx, cancel := context.WithTimeout(ctx, answerTimeout)
			surveyed, _ := nodes.Survey(ctx) // only for the name of a keyspace
			cancel()
			return &RefusalError{
				survey.NameGroups(
					fmt.Sprintf("%d nodes would take replicas, too few for the %d voters of group %d: no node was removed",
						eligible, len(g.WantedVoters), g.ID),
					surveyed.Names(),
				),
				"first lower the replication, with 'flotilla cluster set' or 'flotilla keyspace set'; or bring back drained and removed nodes",
			}
		}
	}
	return nil
}

// Finish waits until the cluster serves, records that it is bootstrapped, makes the keyspaces that
// are new, checks that the Secrets work, and raises the upgrade level if the operator asks
// for that.
func (r *Release) Finish(ctx context.Context) error {
	return r.repeatIfOvertaken(func() error { return r.finish(ctx) })
}

func (r *Release) finish(ctx context.Context) error {
	podRoster, err := r.existingRoster(ctx)
	if err != nil {
		return err
	}
	if err := r.finishDisaster(ctx, podRoster); err != nil {
		return err
	}

	err = r.awaitOrRefuse(ctx, func() error {
		nodes, _, err := r.connect(ctx, podRoster.Replicas)
		if err != nil {
			return err
		}
		defer nodes.Close()
		if podRoster.Founding {
			// The cluster has served, so no pod may bootstrap it again. Change a copy, so that a
			// failed write is repeated by the next attempt.
			bootstrapped := *podRoster
			bootstrapped.Founding = false
			if err := r.writeRoster(ctx, &bootstrapped); err != nil {
				return err
			}
			podRoster = &bootstrapped
		}

		// Mark the claims, so that deployment tools do not delete them.
		r.keepClaims(ctx, podRoster)
		if err := r.provideKeyspaces(ctx, nodes, podRoster); err != nil {
			return err
		}
		return r.verifyCertificates(ctx, nodes, podRoster)
	})
	if err == nil {
		return r.finalize(ctx, podRoster.Replicas)
	}

	if !podRoster.Founding && ctx.Err() != nil {
		return &RefusalError{
			err.Error(),
			"look at the pods and their logs; if most volumes are lost, use the value 'disaster' " +
				"(docs/reference/helm.md#disasters); if all were deleted on purpose, " + r.reinstallAdvice(),
		}
	}
	return err
}

// connect connects to the pods whose ordinal is below pods, and returns the connection and the
// cluster's status. It fails unless group 0 has a leader, because the status could be out of date
// otherwise.
func (r *Release) connect(ctx context.Context, pods int) (Nodes, client.Status, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, answerTimeout, protocol.NoAnswer(answerTimeout))
	defer cancel()
	nodes, err := r.dial(ctx, pods)
	if err != nil {
		return nil, client.Status{}, err
	}
	st, err := nodes.Status(ctx)
	if err == nil && !st.Led() {
		err = fmt.Errorf("node %d knows no leader of group 0", st.Node)
	}
	if err != nil {
		return nil, client.Status{}, errors.Join(err, nodes.Close())
	}
	return nodes, st, nil
}

func (r *Release) dial(ctx context.Context, pods int) (Nodes, error) {
	config, err := r.clientConfig(ctx, pods)
	if err != nil {
		return nil, err
	}
	return r.Dial(ctx, config)
}

// clientConfig returns the configuration for connecting, as the administrator, to the pods whose
// ordinal is below pods.
func (r *Release) clientConfig(ctx context.Context, pods int) (client.Config, error) {
	credentials, err := r.adminCredentials(ctx)
	if err != nil {
		return client.Config{}, err
	}
	config := client.Config{TLS: pki.NewSource(credentials).DialNode(pki.ClientProtocol, wire.NoNode)}
	for ordinal := range pods {
		config.Endpoints = append(config.Endpoints, r.address(ordinal))
	}
	return config, nil
}

// await repeats check until it passes or ctx ends, and logs each new reason why it does not.
func (r *Release) await(ctx context.Context, check func() error) error {
	for last := ""; ; {
		err := check()
		if err == nil {
			return nil
		}
		// An error after ctx has ended says little, so it does not replace an earlier reason.
		if err.Error() != last && (ctx.Err() == nil || last == "") {
			last = err.Error()
			r.Log.Info("waiting", "because", last)
		}
		if err := syncutil.Sleep(ctx, pollInterval); err != nil {
			return fmt.Errorf("%s: %w", last, err)
		}
	}
}

// awaitOrRefuse is like await, but returns immediately if check returns a *RefusalError.
func (r *Release) awaitOrRefuse(ctx context.Context, check func() error) error {
	var last error
	err := r.await(ctx, func() error {
		last = check()
		if errors.As(last, new(*RefusalError)) {
			return nil
		}
		return last
	})
	return cmp.Or(err, last)
}

// reinstallAdvice tells the operator how to start from scratch. The command names the namespace and
// both labels, because another namespace may have a release of this name, and other charts may use
// this instance label.
func (r *Release) reinstallAdvice() string {
	return fmt.Sprintf("keep each volume that may have data (docs/reference/helm.md#keep-a-volume), "+
		"uninstall, run 'kubectl -n %s delete pvc,secret,configmap,service -l %s', and install again",
		r.API.Namespace, "app.kubernetes.io/name=flotilla,app.kubernetes.io/instance="+r.Name)
}

func (r *Release) labels() map[string]string { return Labels(r.Name) }

func (r *Release) pod(ordinal int) string { return fmt.Sprintf("%s-%d", r.Name, ordinal) }

// host returns a pod's name in DNS, which stays when the pod gets another IP address.
func (r *Release) host(ordinal int) string {
	return fmt.Sprintf("%s.%s-peers.%s.svc.%s", r.pod(ordinal), r.Name, r.API.Namespace, r.Domain)
}

func (r *Release) address(ordinal int) string { return r.host(ordinal) + ":7400" }
