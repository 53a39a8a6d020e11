package cluster

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/helm"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"

	"github.com/urfave/cli/v2"
)

// KubernetesCommand returns the command "flotilla kubernetes". Each of its subcommands is a job
// that the Helm chart runs in a pod.
//
// This file only turns flags into a helm.Release, which describes one installation of the chart and
// has a method for each job. The flags are read through cmdline.Settings. Its methods record a
// mistake instead of returning it, and withRelease reports all mistakes together.
func KubernetesCommand(sh *shell.Shell) *cli.Command {
	// job returns a subcommand with the given flags, and with those that all jobs share.
	job := func(
		name, usage string,
		run func(context.Context, *cmdline.Settings) error,
		flags ...cli.Flag,
	) *cli.Command {
		return &cli.Command{
			Name:   name,
			Usage:  usage,
			Action: cmdline.Action(run),
			Flags: append(flags,
				cmdline.Text("name", "flotilla", "`NAME` of the StatefulSet"),
				cmdline.Text("domain", "cluster.local", "DNS `DOMAIN` of Kubernetes"),
				cmdline.Text("cluster", "flotilla", "`NAME` of the cluster in the certificates"),
				cmdline.Text("host", "", "`HOST[,HOST]`: further names and addresses for the nodes' certificates"),
				cmdline.Text("keyspaces", "", "`NAME[,NAME]` of keyspaces to create, each with a certificate"),
				cmdline.Text("validity", textutil.FormatDuration(pki.NodeValidity),
					"how long a certificate is valid, a `DURATION` such as 12h, 90d or 10y"),
				cmdline.Text("timeout", "1h", "how long to try, a `DURATION`"),
				cmdline.Text("log-level", "info", "`LEVEL`: debug, info, warn or error"),
			),
		}
	}
	return &cli.Command{
		Name:  "kubernetes",
		Usage: "run the jobs of the Helm chart; they run in a pod, with its service account",
		Subcommands: []*cli.Command{
			job(
				"prepare",
				"before pods change: remove the nodes of departing pods, and give the others ids and certificates",
				sh.Bind(kubernetesPrepare),
				withIssuerFlags(cmdline.Text("replicas", "", "the desired number of pods, `N`"),
					cmdline.Text("restore-claim", "", "prepare for a restore: create no CA, and create the first pod's volume claim with this `JSON` spec"))...,
			),
			job("recover", "after the loss of a quorum: recover without the pods whose volumes are empty, and let those join as new nodes",
				sh.Bind(kubernetesRecover),
				withIssuerFlags(append(recoverySourceFlags(), lostDiskFlag(), confirmFlag())...)...),
			job("restore", "after the loss of all volumes: restore the cluster in the first pod's volume, and let the other pods join",
				sh.Bind(kubernetesRestore), withIssuerFlags(kubernetesRestoreFlags()...)...),
			job("finish", "after pods change: wait for the cluster, prevent a second bootstrap, and create the keyspaces",
				sh.Bind(kubernetesFinish),
				cmdline.Text("upgrade-level", "0", "upgrade `LEVEL` to raise the cluster to, after which it cannot be rolled back; 0 keeps the level")),
			job("renew", "renew all certificates of the release now",
				func(ctx context.Context, s *cmdline.Settings) error {
					return withRelease(ctx, sh, s, (*helm.Release).Renew)
				}),
		},
	}
}

// withIssuerFlags returns own, followed by the flags that select an issuer of cert-manager. They
// are for the jobs that give nodes their certificates.
func withIssuerFlags(own ...cli.Flag) []cli.Flag {
	return append(own,
		cmdline.Text("issuer", "", "`NAME` of the issuer of cert-manager that makes the certificates (default: the jobs make them)"),
		cmdline.Text("issuer-kind", "Issuer", "`KIND` of that issuer"),
		cmdline.Text("issuer-group", "cert-manager.io", "API `GROUP` of that issuer"))
}

func readIssuer(s *cmdline.Settings) helm.Issuer {
	return helm.Issuer{
		Name:  s.Text("issuer"),
		Kind:  s.Text("issuer-kind"),
		Group: s.Text("issuer-group"),
	}
}

func kubernetesPrepare(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	// ReadRequired records a mistake if the flag is missing. The next line parses its value.
	shell.ReadRequired(s, "replicas")
	replicas := int(s.Number("replicas", 1, helm.MaxReplicas))
	return withRelease(ctx, sh, s, func(r *helm.Release, ctx context.Context) error {
		r.Issuer = readIssuer(s)
		if spec := s.Text("restore-claim"); spec != "" {
			r.RestoreClaim = []byte(spec)
		}
		return r.Prepare(ctx, replicas)
	})
}

func kubernetesFinish(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	upgradeLevel := catalog.Level(s.Number("upgrade-level", 0, math.MaxUint8))
	return withRelease(ctx, sh, s, func(r *helm.Release, ctx context.Context) error {
		r.UpgradeLevel = upgradeLevel
		return r.Finish(ctx)
	})
}

// withRelease builds the Helm release from the flags, and runs job on it within the timeout. If s
// has recorded a mistake in a flag, here or in the caller, it returns that and does not run job.
func withRelease(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	job func(*helm.Release, context.Context) error,
) (err error) {
	var level slog.Level
	// The error can be ignored, because OneOf records an invalid level in s.
	_ = level.UnmarshalText([]byte(s.OneOf("log-level", "debug", "info", "warn", "error")))
	r := &helm.Release{
		Name:      shell.ReadRequired(s, "name"),
		Domain:    shell.ReadRequired(s, "domain"),
		Cluster:   shell.ReadClusterName(s),
		Keyspaces: s.Items(s.Find("keyspaces")),
		Validity:  s.Duration("validity", time.Hour, pki.CAValidity),
		Dial: func(ctx context.Context, c client.Config) (helm.Nodes, error) {
			return client.Dial(ctx, c)
		},
		Log: shell.NewLogger(sh.Err, "text", level),
	}
	if s.Text("host") != "" {
		r.Hosts = shell.ReadHosts(s, "host")
	}

	for _, name := range r.Keyspaces {
		// Each keyspace gets a certificate, so its name must be valid in one.
		if err := (pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name}).Validate(); err != nil {
			s.Invalid(s.Find("keyspaces"), "%v", err)
		}
	}

	timeout := s.Duration("timeout", time.Second, 7*24*time.Hour)
	if err := s.Err(); err != nil {
		return err
	}

	r.API, err = helm.InPod()
	if errors.Is(err, helm.ErrNoPod) {
		// Usagef takes the hint, and returns a function that formats the error.
		return cmdline.Usagef("install the Helm chart, which runs this command in its jobs")("%v", err)
	} else if err != nil {
		return err
	}

	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	timed, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	err = job(r, timed)
	if refusal, ok := errors.AsType[*helm.RefusalError](err); ok {
		err = exit.New(exit.Refused, err, refusal.Next)
	} else if exit.HasCause[*helm.KubeRefusalError](err) {
		err = exit.New(exit.Unavailable, err, "the Kubernetes API server refused a request: fix the cause, and run helm again")
	}
	return exit.OrInterrupted(ctx, err)
}
