package main

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"strings"
	"time"

	"flotilla/deploy/controller/internal/tenancy"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
)

const usage = `flotilla-controller FLAGS          reconciles the Keyspace resources of one Helm release
flotilla-controller release FLAGS  removes that release's finalizers after an uninstall, and touches no data

It uses the pod's service account, or the file in KUBECONFIG. See docs/reference/keyspace-resource.md.
`

// options holds the parsed command line. Most flags go directly into the configuration of the
// controller, tenancy.Config. A "release" is one installation of the Helm chart.
type options struct {
	tenancy.Config
	cluster, tlsDir             string
	healthListen, metricsListen string
	// renewal has the flags for renewing the release's own certificates.
	renewal renewal
	// removeFinalizers is set by the subcommand "release". The program then only removes its
	// finalizers from the Keyspace resources, so that Kubernetes can delete them.
	removeFinalizers bool
}

// flags returns a flag set that stores the values that it parses in o.
func (o *options) flags() *flag.FlagSet {
	f := flag.NewFlagSet("flotilla-controller", flag.ExitOnError)
	f.Usage = func() {
		fmt.Fprint(f.Output(), usage)
		f.PrintDefaults()
	}
	f.StringVar(&o.Release.Name, "name", "flotilla", "`NAME` of the release's StatefulSet and Service")
	f.StringVar(&o.Release.Namespace, "namespace", "", "`NAMESPACE` of the release, which also holds the controller's records")
	f.StringVar(&o.Domain, "domain", "cluster.local", "DNS `DOMAIN` of Kubernetes")
	f.StringVar(&o.cluster, "cluster", "flotilla", "`NAME` of the cluster in the certificates")
	f.Func("endpoints", "`HOST:PORT[,...]` of the nodes' native ports", listInto(&o.Endpoints))
	f.Func("etcd-endpoints", "`HOST:PORT[,...]` of the nodes' etcd ports, to check that tenants can verify them (default: no check)",
		listInto(&o.EtcdEndpoints))
	f.StringVar(&o.tlsDir, "tls-dir", "", "`DIR` with ca.crt, client.crt and client.key of an administrator")
	f.Func("watch-namespaces", "`NAMESPACE[,...]` whose resources are served (default: all)", listInto(&o.Namespaces))
	f.BoolVar(&o.DefaultCluster, "default-cluster", true, "take the resources that have no spec.cluster")
	f.StringVar(&o.LimitsFile, "limits", "", "`FILE` in YAML or JSON that says what each namespace may have")
	o.Validity = pki.NodeValidity
	f.Var((*validity)(&o.Validity), "validity",
		"how long a tenant's certificate is valid, a `duration` such as 90d; it is renewed after a third of that")
	f.StringVar(&o.Compaction, "compaction", "1h", "`RETENTION` of new keyspaces if neither the resource nor the cluster sets one, or off")
	f.StringVar(&o.Address, "address", "", "`HOST:PORT` that clients are told to dial (default: the release's Service)")
	f.StringVar(&o.ServerCAFile, "server-ca", "", "`FILE` with further CAs that clients need to verify the nodes, as with --etcd-cert")
	f.StringVar(&o.healthListen, "health-listen", ":8081", "`ADDRESS` of /healthz and /readyz, or 0 for none")
	f.StringVar(&o.metricsListen, "metrics-listen", ":8080", "`ADDRESS` of /metrics, or 0 for none")
	o.renewal.addFlags(f)
	return f
}

// listInto returns a flag's parser that appends the items of a comma-separated value to list.
func listInto(list *[]string) func(string) error {
	return func(text string) error {
		*list = append(*list, strings.Fields(strings.ReplaceAll(text, ",", " "))...)
		return nil
	}
}

// parse fills o from the arguments and validates them. The error lists all problems that it finds.
func (o *options) parse(args []string) error {
	if len(args) > 0 && args[0] == "release" {
		o.removeFinalizers, args = true, args[1:]
	}
	f := o.flags()
	faults := []error{f.Parse(args)}
	if f.NArg() > 0 {
		faults = append(faults, fmt.Errorf("unexpected argument %q", f.Arg(0)))
	}
	if o.Release.Name == "" || o.Release.Namespace == "" {
		faults = append(faults, errors.New("--name and --namespace are required"))
	}
	if !o.removeFinalizers && (len(o.Endpoints) == 0 || o.tlsDir == "") {
		faults = append(faults, errors.New("--endpoints and --tls-dir are required"))
	}

	// Read as absent, a blank value of these flags would lift a restriction or drop a check.
	isBlank := map[string]bool{
		"watch-namespaces": len(o.Namespaces) == 0,
		"etcd-endpoints":   len(o.EtcdEndpoints) == 0,
		"limits":           strings.TrimSpace(o.LimitsFile) == "",
	}
	f.Visit(func(given *flag.Flag) {
		if isBlank[given.Name] {
			faults = append(faults, fmt.Errorf("--%s is blank: give a value, or leave it out", given.Name))
		}
	})

	if o.Validity < tenancy.MinValidity {
		faults = append(faults, fmt.Errorf("--validity %v: want %v or more", o.Validity, tenancy.MinValidity))
	}
	if _, err := retention.Parse(o.Compaction); err != nil {
		faults = append(faults, fmt.Errorf(
			"--compaction %q: want a duration such as 1h, a number such as '10000 revisions', or off",
			o.Compaction,
		))
	}
	faults = append(faults, retention.CheckUnit(o.Compaction))

	_, _, err := net.SplitHostPort(o.Address)
	if o.Address != "" && (err != nil || strings.Contains(o.Address, "/")) {
		faults = append(faults, fmt.Errorf("--address %q: want HOST:PORT, without a scheme", o.Address))
	}
	return errors.Join(faults...)
}

// validity is the value of a flag that takes a duration, also in days and years.
type validity time.Duration

// String implements flag.Value.
func (v *validity) String() string { return textutil.FormatDuration(time.Duration(*v)) }

// Set implements flag.Value.
func (v *validity) Set(text string) error {
	d, ok := textutil.ParseDuration(text)
	if !ok {
		return errors.New("want a duration such as 12h, 90d or 1y")
	}
	*v = validity(d)
	return nil
}
