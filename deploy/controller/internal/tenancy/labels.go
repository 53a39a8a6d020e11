package tenancy

import (
	"context"
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"flotilla/internal/operator/helm"
	"flotilla/internal/util/syncutil"
)

// labelAsOwn marks an object that the controller has created for itself. That is either a record,
// the Secret in which it notes what a Keyspace resource owns, or the Service of a shard.
//
// The object gets the labels of the Helm chart, so that an uninstall and a backup find it. It also
// gets annotations for Argo CD, which would otherwise delete an object that has those labels but is
// not in the chart. labelAsOwn is not for a Secret with a tenant's credentials, because that
// belongs to the tenant.
func (r Release) labelAsOwn(o kube.Object) {
	o.SetLabels(labels.Merge(o.GetLabels(), helm.Labels(r.Name)))
	o.SetAnnotations(labels.Merge(helm.KeepAnnotations(), o.GetAnnotations()))
}

// keepLabelling calls labelOlderObjects again and again until ctx ends, because a restore of
// Kubernetes objects can bring unlabelled ones back at any time.
func (c *Controller) keepLabelling(ctx context.Context) error {
	for ctx.Err() == nil {
		if err := c.labelOlderObjects(ctx); err != nil && ctx.Err() == nil {
			log.FromContext(ctx).Error(err, "an uninstall would miss some records or Services")
		}
		_ = syncutil.Sleep(ctx, resyncInterval) // the loop checks ctx
	}
	return nil
}

// labelOlderObjects labels the records and Services that version 0.4 has written without the
// chart's labels.
func (c *Controller) labelOlderObjects(ctx context.Context) error {
	// Select the controller's objects that lack the chart's label.
	unlabelled := labels.FormatLabels(c.Release.Labels()) + ",!" + helm.InstanceLabel
	return errors.Join(
		c.labelAll(ctx, &corev1.SecretList{}, unlabelled+","+recordLabel),
		c.labelAll(ctx, &corev1.ServiceList{}, unlabelled),
	)
}

// labelAll applies labelAsOwn to the objects in the release's namespace that match selector, and
// saves them. list is an empty list that determines their kind.
func (c *Controller) labelAll(ctx context.Context, list kube.ObjectList, selector string) error {
	parsed, err := labels.Parse(selector)
	if err == nil {
		err = c.API.List(
			ctx,
			list,
			kube.InNamespace(c.Release.Namespace),
			kube.MatchingLabelsSelector{Selector: parsed},
		)
	}
	if err != nil {
		return fmt.Errorf("list the objects with %s: %w", selector, err)
	}

	var failures error
	err = meta.EachListItem(list, func(item runtime.Object) error {
		o := item.(kube.Object)
		c.Release.labelAsOwn(o)
		if err := c.API.Update(ctx, o); kube.IgnoreNotFound(err) != nil {
			failures = errors.Join(failures, fmt.Errorf("label %s: %w", o.GetName(), err))
		}
		return nil
	})
	return errors.Join(err, failures)
}
