package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// This file has the busy tenants of the scenarios "noisy", "beside" and "guesses". Their load is
// called noise.

// noiseVariable is the environment variable that makes this program run makeNoise instead of a
// benchmark. Its value is a noiseSpec in JSON.
const noiseVariable = "BENCH_NOISE_AT"

// noiseSpec tells a process which noise to make, and where.
type noiseSpec struct {
	// Kind is "writer", "lister", or "guesser", which floods the server with guessed passwords. The
	// scenario "beside" has "crowd", "crowds" and "large". The flag -half-speed has throttleKind.
	Kind      string
	Endpoints []string
	// Certificate is the directory of the client's certificate. It is empty without TLS.
	Certificate string
}

// noiseFromSubprocess runs a busy tenant at full speed, in a second process of this program. If it
// ran in this process, the quiet clients would have to wait for its goroutines.
func (c *cluster) noiseFromSubprocess(
	ctx context.Context,
	kind string,
	endpoints ...string,
) (perSecond float64, err error) {
	spec := noiseSpec{Kind: kind, Endpoints: endpoints}
	if c.Secure {
		spec.Certificate = c.AdminCertificate()
	}
	cmd, err := spec.command(ctx)
	if err != nil {
		return 0, err
	}
	out, err := testbed.Output(cmd)
	if err != nil {
		return 0, err
	}
	return strconv.ParseFloat(out, 64)
}

// command returns a second process of this program, which will make the noise.
func (spec noiseSpec) command(ctx context.Context) (*exec.Cmd, error) {
	encoded, err := json.Marshal(spec)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, "/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), noiseVariable+"="+string(encoded))
	return cmd, nil
}

// makeNoise is the main function of the process that noiseSpec.command returns. encoded is the
// value of noiseVariable. A busy tenant prints its requests per second.
func makeNoise(ctx context.Context, encoded string) error {
	var spec noiseSpec
	if err := json.Unmarshal([]byte(encoded), &spec); err != nil {
		return fmt.Errorf("%s: %w", noiseVariable, err)
	}
	if spec.Kind == throttleKind {
		return throttle(ctx)
	}
	l, err := spec.load(ctx)
	if err != nil {
		return err
	}
	r, err := l.play(ctx, sleepFor(*duration))
	fmt.Print(r.Rate())
	return err
}

// load returns the busy tenant's load. Its connections last as long as the process.
func (spec noiseSpec) load(ctx context.Context) (*load, error) {
	put := workload.Request{Kind: workload.Put}
	switch spec.Kind {
	case "crowd":
		return spec.crowd(ctx, put, crowdClients, crowdKeys, 1)
	case "crowds":
		return spec.crowd(ctx, put, crowdClients, crowdKeys, busyTenants)
	case "large":
		put.Bytes = largeBytes
		return spec.crowd(ctx, put, largeClients, largeKeys, 1)
	}

	client, err := spec.connect(rig.Default)
	if err != nil {
		return nil, err
	}
	switch spec.Kind {
	case "lister":
		list := workload.Request{Kind: workload.Get, Span: listedKeys}
		return pool{client}.sharedKeysLoad(max(*noisyClients/10, 1), listedKeys, list), nil
	case "guesser":
		return guessPasswords(client, *noisyClients), nil
	}
	return pool{client}.sharedKeysLoad(*noisyClients, *fleetKeys, put), nil
}

// crowd returns a load of the scenario "beside", warmed up. The tenants share the clients. The
// first has the default keyspace.
func (spec noiseSpec) crowd(ctx context.Context, r workload.Request, clients, keys, tenants int) (*load, error) {
	var all []workload.Tenant
	for i := range tenants {
		name := rig.Default
		if i > 0 {
			name = tenantName(i)
		}
		var own pool
		for len(own) < max(*connections/tenants, 1) {
			client, err := spec.connect(name)
			if err != nil {
				return nil, err
			}
			own = append(own, client)
		}
		tenant := own.asOneTenant()[0]
		tenant.Name = name
		all = append(all, tenant)
	}

	l := newLoad(workload.Mix{Keys: scaledDown(keys)}, r, 0, scaledDown(clients), all)
	_, err := l.play(ctx, sleepFor(crowdWarmUp))
	return l, err
}

func (spec noiseSpec) connect(keyspace string) (_ *clientv3.Client, err error) {
	var secure *tls.Config
	if spec.Certificate != "" {
		secure, err = rig.ClientTLS(spec.Certificate, rig.ServerName(keyspace))
		if err != nil {
			return nil, err
		}
	}
	return clientv3.New(rig.Config(secure, keyspace, spec.Endpoints...))
}
