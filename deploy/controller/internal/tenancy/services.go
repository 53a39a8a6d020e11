package tenancy

import (
	"cmp"
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
)

// This file gives each keyspace of a tenant a host name.
//
// A Keyspace resource in Kubernetes owns a main keyspace, and may own further ones, called its
// shards. The controller's record of the resource has a claim for each keyspace that it owns. The
// main keyspace's claim has an empty Shard.
//
// A node chooses the keyspace by the first label of the host name that a client dials. So each
// shard gets a Service with its keyspace's name. That Service is only a DNS alias of the Service of
// the Helm release, which leads to the nodes.
//
// The main keyspace needs no Service of its own. If the host name matches no keyspace, a node
// chooses the one that first trusted the CA of the client's certificate, and that is the main
// keyspace.

// etcdPort is the etcd port of the release's Service.
const etcdPort = ":2379"

// mainAddress returns the address that the clients of a main keyspace dial: the configured one, or
// else that of the release's Service.
func (c *Config) mainAddress() string {
	return cmp.Or(c.Address, c.Release.host(c.Release.Name)+etcdPort)
}

// addressOf returns the address that the clients of k's keyspace dial.
func (c *Controller) addressOf(k *claim) string {
	if k.Shard == "" {
		return c.mainAddress()
	}
	return c.Release.host(k.Keyspace) + etcdPort
}

// syncServices creates the missing Services of the shards. It skips the first active claim, which
// is that of the main keyspace.
func (p *reconciliation) syncServices(ctx context.Context) error {
	for _, shard := range p.record.active()[1:] {
		s, err := p.readService(ctx, shard)
		if apierrors.IsNotFound(err) {
			s.Labels = p.Release.Labels()
			// The annotation names the owning resource, for deleteService. labelAsOwn marks the
			// Service as part of the Helm release.
			s.Annotations = map[string]string{resourceAnnotation: p.record.Resource.String()}
			p.Release.labelAsOwn(s)
			s.Spec = corev1.ServiceSpec{
				Type:         corev1.ServiceTypeExternalName,
				ExternalName: p.Release.host(p.Release.Name) + "." + p.Domain,
			}
			if err := p.API.Create(ctx, s); err != nil {
				// Report that the shard's clients cannot connect without the Service.
				return lockedOutBy(
					reasonServiceMissing,
					fmt.Errorf("create the Service of shard %s: %w", shard.Shard, err),
				)
			}
			p.logWrite(ctx, serviceCreated, s.Name)
		} else if err != nil {
			return fmt.Errorf("read the Service of shard %s: %w", shard.Shard, err)
		}
	}
	return nil
}

func (p *reconciliation) readService(ctx context.Context, c *claim) (*corev1.Service, error) {
	s := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: p.Release.Namespace, Name: c.Keyspace}}
	return s, p.API.Get(ctx, kube.ObjectKeyFromObject(s), s)
}

// deleteService deletes the Service of a shard. It leaves a Service alone whose annotation does not
// name this resource, because an operator has then put it there.
func (p *reconciliation) deleteService(ctx context.Context, c *claim) error {
	if c.Shard == "" {
		return nil
	}
	s, err := p.readService(ctx, c)
	if err == nil && s.Annotations[resourceAnnotation] == p.record.Resource.String() {
		err = p.API.Delete(ctx, s)
		if err == nil {
			p.logWrite(ctx, serviceDeleted, s.Name)
		}
	}
	if kube.IgnoreNotFound(err) != nil {
		return fmt.Errorf("delete the Service of shard %s: %w", c.Shard, err)
	}
	return nil
}
