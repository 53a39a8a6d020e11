package tenancy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	kube "sigs.k8s.io/controller-runtime/pkg/client"

	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/admin/tenant/certauth"
)

// A Keyspace resource's spec asks for Secrets, which hold what the tenant's clients need to
// connect: a client certificate, its key, the CAs of the servers, and the address. The certificate
// is issued by the resource's own CA, p.ca.
//
// A layout describes one such Secret. Its map keys has an entry for each kind of content that the
// Secret is to have, such as clientCert. The entry's value is the key under which the Secret stores
// that content.
//
// p.record is the controller's own note of what the resource owns, and lists the Secrets that it
// has written. p.observed has what the last poll of the cluster has found.

// syncSecrets writes the Secrets that the spec asks for, and deletes the recorded ones that it does
// not ask for. A Secret that fails does not block the others.
func (p *reconciliation) syncSecrets(ctx context.Context) error {
	layouts, firstErr := layoutsOf(p.resource)
	names := p.secretNames()
	// Record the names before writing the Secrets, so that none is forgotten after a crash.
	p.record.Secrets = union(p.record.Secrets, names)
	if err := p.saveRecord(ctx); err != nil {
		return err
	}
	for _, l := range layouts {
		firstErr = cmp.Or(firstErr, p.syncSecret(ctx, l))
	}
	// After a failure, keep the old Secrets, so that clients have them until the new ones are
	// there. They are deleted all the same if the record's list of them has grown too long.
	if firstErr != nil && len(p.record.Secrets) <= maxRecordedSecrets {
		return firstErr
	}
	return cmp.Or(firstErr, p.deleteSecretsExcept(ctx, names))
}

// syncSecret writes the Secret that l describes, if it is missing or differs from what it should
// be. It keeps the client certificate in the Secret until checkCertificate finds a reason to
// replace it.
func (p *reconciliation) syncSecret(ctx context.Context, l layout) error {
	old, err := p.readSecret(ctx, l.name)
	if err != nil {
		return err
	}

	exists := old.ResourceVersion != ""
	if exists && !p.owns(old) {
		return refuse(
			reasonSecretTaken,
			"the Secret %s exists and does not belong to this resource: delete it, or give another name in spec.secrets",
			l.name,
		)
	}

	// If the Secret is to hold a client certificate, keep the present one or issue another. why is
	// the reason for issuing another. p.Validity applies if the layout gives no validity.
	var client *keyPair
	var why string
	if _, needed := l.keys[clientCert]; needed {
		validity := min(cmp.Or(l.validity, p.Validity), maxValidity).Truncate(time.Second)
		client, why = p.checkCertificate(old, l, validity)
		if client == nil {
			client, err = p.ca.issue(l.name, time.Now(), validity)
			if err != nil {
				return err
			}
		}
	}

	if s := p.render(old, l, client); !equality.Semantic.DeepEqual(s, old) {
		if err := p.writeSecret(ctx, s, old, l); err != nil {
			return err
		}
		p.logWrite(ctx, secretWritten, l.name)
		p.event(corev1.EventTypeNormal, "SecretWritten", "wrote the Secret %s, because %s",
			l.name, cmp.Or(why, "it was missing or out of date"))
	}

	if client != nil {
		p.certificates = append(p.certificates, client.cert)
	}
	return nil
}

// writeSecret creates the Secret s, or updates it if old, the result of readSecret, exists.
func (p *reconciliation) writeSecret(ctx context.Context, s, old *corev1.Secret, l layout) error {
	var err error
	if old.ResourceVersion != "" {
		err = p.API.Update(ctx, s)
	} else {
		err = p.API.Create(ctx, s)
	}
	if err == nil {
		return nil
	}

	err = fmt.Errorf("write the Secret %s: %w", l.name, err)
	// If clients cannot connect without this write, say so in the resource's status.
	if !p.stillWorks(old, l) {
		return lockedOutBy(reasonSecretUnusable, err)
	}
	return err
}

// readSecret reads a Secret. If there is none of that name, it returns an empty one, which has no
// resourceVersion.
func (p *reconciliation) readSecret(ctx context.Context, name string) (*corev1.Secret, error) {
	s := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: p.record.Resource.Namespace, Name: name}}
	if err := p.API.Get(ctx, kube.ObjectKeyFromObject(s), s); kube.IgnoreNotFound(err) != nil {
		return nil, fmt.Errorf("read the Secret %s: %w", name, err)
	}
	return s, nil
}

// owns reports whether s was written for a resource with the same name as this one. Either the
// controller's annotation or an owner reference proves that. The annotation is needed because a
// restore from a backup may drop owner references. A Secret that holds one of the controller's
// records is never owned by a resource.
func (p *reconciliation) owns(s *corev1.Secret) bool {
	if _, isRecord := s.Labels[recordLabel]; isRecord {
		return false
	}
	return s.Annotations[resourceAnnotation] == p.record.Resource.String() ||
		slices.ContainsFunc(s.OwnerReferences, p.namesResource)
}

// namesResource reports whether o refers to a Keyspace resource with this one's name, whatever
// its UID.
func (p *reconciliation) namesResource(o metav1.OwnerReference) bool {
	return o.APIVersion == v1alpha1.Kind.GroupVersion().String() &&
		o.Kind == v1alpha1.Kind.Kind &&
		o.Name == p.record.Resource.Name
}

// checkCertificate returns the client certificate in s if it can be kept. Otherwise it returns nil,
// and why the certificate must be replaced. Among other things, it checks what a node would check:
// that the certificate is from the CA which the keyspace trusts, and that the cluster has not
// revoked it. It does not try a request with the certificate, because that could wake an idle
// keyspace from its sleep.
func (p *reconciliation) checkCertificate(s *corev1.Secret, l layout, validity time.Duration) (_ *keyPair, why string) {
	client, err := parseKeyPair(s.Data[l.keys[clientCert]], s.Data[l.keys[clientKey]])
	switch {
	case s.ResourceVersion == "":
		return nil, "it did not exist"
	case err != nil:
		return nil, "it had no certificate with a matching key"
	case !time.Now().Before(renewalOf(client.cert)):
		return nil, "its certificate was due for renewal"
	case p.ca.verify(client.cert) != nil:
		return nil, "its certificate was not from the CA that the keyspace trusts"
	case certauth.IsRevoked(p.observed.revoked, client.cert):
		return nil, "its certificate was revoked"
	case validityOf(client.cert) != validity || client.cert.Subject.CommonName != clientUser:
		return nil, "its certificate had another validity or user"
	}
	return client, ""
}

// stillWorks reports whether clients can still connect with s, a Secret that could not be updated.
// They can if its certificate is valid, even if it is due for renewal. A Secret without a
// certificate only has to exist.
func (p *reconciliation) stillWorks(s *corev1.Secret, l layout) bool {
	if _, needed := l.keys[clientCert]; !needed {
		return s.ResourceVersion != ""
	}
	client, err := parseKeyPair(s.Data[l.keys[clientCert]], s.Data[l.keys[clientKey]])
	return err == nil && p.ca.verify(client.cert) == nil && !certauth.IsRevoked(p.observed.revoked, client.cert)
}

// render returns a copy of the Secret old, changed to what l describes. client is the certificate
// to put in, or nil if l has none. Labels, annotations and owners that others have added stay.
func (p *reconciliation) render(old *corev1.Secret, l layout, client *keyPair) *corev1.Secret {
	s := old.DeepCopy()
	s.Labels = labels.Merge(s.Labels, labels.Merge(l.labels, p.Release.Labels()))
	metav1.SetMetaDataAnnotation(&s.ObjectMeta, resourceAnnotation, p.record.Resource.String())
	// Make this resource the owner, in place of an earlier resource of the same name. Kubernetes
	// allows only one controlling owner, so add none if another object controls the Secret already.
	if !slices.ContainsFunc(s.OwnerReferences, func(o metav1.OwnerReference) bool { return o.UID == p.resource.UID }) {
		s.OwnerReferences = slices.DeleteFunc(s.OwnerReferences, p.namesResource)
		if metav1.GetControllerOf(s) == nil {
			s.OwnerReferences = append(s.OwnerReferences, *metav1.NewControllerRef(p.resource, v1alpha1.Kind))
		}
	}

	s.Data = map[string][]byte{}
	for what, key := range l.keys {
		switch what {
		case clientCert:
			s.Data[key] = certPEM(client.cert)
		case clientKey:
			s.Data[key] = client.keyPEM()
		case serverCAs:
			s.Data[key] = []byte(p.observed.serverCAs)
		case signingBundle:
			// signingBundle and signingKey are for clients that issue their own certificates from
			// the resource's CA.
			s.Data[key] = append(certPEM(p.ca.cert), p.observed.serverCAs...)
		case signingKey:
			s.Data[key] = p.ca.keyPEM()
		case endpointURL:
			s.Data[key] = []byte("https://" + p.mainAddress())
		}
	}
	return s
}

// deleteSecretsExcept deletes the recorded Secrets that are not in keep and still belong to the
// resource. It then records only those in keep.
func (p *reconciliation) deleteSecretsExcept(ctx context.Context, keep []string) error {
	for _, name := range p.record.Secrets {
		if slices.Contains(keep, name) {
			continue
		}
		s, err := p.readSecret(ctx, name)
		if err != nil {
			return err
		}
		if p.owns(s) {
			err := p.API.Delete(ctx, s, kube.Preconditions{ResourceVersion: &s.ResourceVersion})
			if kube.IgnoreNotFound(err) != nil {
				return fmt.Errorf("delete the Secret %s: %w", name, err)
			}
			p.logWrite(ctx, secretDeleted, name)
		}
	}
	p.record.Secrets = union(keep)
	return nil
}
