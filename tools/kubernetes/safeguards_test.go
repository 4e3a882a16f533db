//go:build linux

package kubernetes

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/released"
)

// testSafeguards installs releases with the last released chart, and upgrades them. It has a namespace
// of its own, in which no pod starts: no host matches the nodeSelector, and no volume the class.
func testSafeguards(t *testing.T, c *controlPlane) {
	released.Need(t)
	dir := workDir(t)
	check(t, exec.Command("git", "-C", "../..", "archive", "--prefix=old/", "--output="+dir+"/old.tar", released.Last().Commit+":deploy/helm/onced").Run())
	check(t, os.CopyFS(dir+"/shop/charts/onced", os.DirFS("../../deploy/helm/onced")))
	const common = "image: {repository: mine.example/onced}\nnodeSelector: {pool: none}\n"
	const service = common + "gateway: {service: payments, container: {image: payments}"
	const nodes = common + "fullnameOverride: keys\nbootstrap: manual\nstorage: {size: 1.5Gi, className: none}\n"
	const config, backup = "config: {ttl: 96h}\n", "backup: {enabled: true, upload: {image: copier}}\n"
	for name, content := range map[string]string{
		"nodes.yaml": nodes + config + backup, "no-config.yaml": nodes + backup, "no-backup.yaml": nodes + config,
		"service.yaml": service + ", config: {timeout: 200s}}", "no-routes.yaml": service + "}",
		"shop/Chart.yaml": `{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [
			{name: onced, version: "*", condition: onced.enabled}, {name: onced, version: "*", alias: cart, condition: cart.enabled}]}`,
		"shop/values.yaml": "onced: {enabled: true, bootstrap: manual, storage: {className: none}}\n" +
			"cart: {enabled: false, nodeSelector: {pool: none}, gateway: {service: cart, container: {image: cart}}}",
	} {
		write(t, dir+"/"+name, content)
	}
	const prelude = `export HELM_NAMESPACE=safeguards
		nodes() { helm upgrade nodes deploy/helm/onced "$@"; }
		service() { helm upgrade service deploy/helm/onced "$@"; }
		`
	expect := func(succeeds bool, script string, texts ...string) {
		t.Helper()
		out, err := shell(t, dir, c.kubeconfig(), prelude+script)
		if (err == nil) != succeeds {
			t.Errorf("%s: %v: %s", script, err, out)
			return
		}
		for _, text := range texts {
			if !strings.Contains(out, text) {
				t.Errorf("%s should print %q: %s", script, text, out)
			}
		}
		if succeeds && len(texts) == 0 && strings.Contains(out, "WARNING") {
			t.Errorf("%s warns: %s", script, out)
		}
	}
	const succeeds, fails = true, false

	const fresh = "helm install nodes deploy/helm/onced --create-namespace --set image.repository=mine.example/onced "
	expect(fails, fresh, "there is no volume")
	expect(fails, fresh+"--set restore=true", "restore=true is only for")
	expect(succeeds, "tar -xf old.tar && helm install nodes old/ -f nodes.yaml --create-namespace && helm install service old/ -f service.yaml")
	expect(fails, "service --set image.tag=next", "would delete the Deployment payments", "-f values.yaml")
	expect(fails, "service -f service.yaml --set gateway.service=shop", "gateway.service is immutable")
	expect(fails, "service -f no-routes.yaml", "(timeout), because gateway.config is missing")
	expect(fails, "nodes --set image.tag=next", "would delete the StatefulSet keys", "fullnameOverride=keys")
	expect(fails, "nodes -f service.yaml", "would delete the StatefulSet keys", "separate release")
	expect(fails, "nodes --set fullnameOverride=keys", "image.repository is missing")
	expect(fails, "nodes -f no-config.yaml", "(ttl), because config is missing")
	expect(fails, "nodes -f no-backup.yaml", "would delete the CronJob keys-backup")
	expect(fails, "nodes -f nodes.yaml --set initialReplicas=5", "initialReplicas is immutable")
	expect(fails, "nodes -f nodes.yaml --set storage.className=fast", "storage.className is immutable")
	expect(fails, "nodes -f nodes.yaml --set storage.size=1Gi", "volumes cannot shrink")
	expect(fails, "nodes -f nodes.yaml --set storage.size=2Gi", "patch pvc data-keys-2", "delete statefulset keys --cascade=orphan")

	// --reuse-values hides the new chart's defaults.
	expect(succeeds, "nodes --reuse-values")
	digest := " --set image.digest=sha256:" + strings.Repeat("ab", 32)
	expect(succeeds, "service --reuse-values --set gateway.terminationGracePeriodSeconds=150"+digest, "terminationGracePeriodSeconds is 150, and the configured timeouts need 290")
	expect(succeeds, "service -f service.yaml --set 'gateway.nodes={other:8001},image.tag=next,enabled=false,podLabels.app=a,gateway.container.restartPolicy=Never'"+digest,
		"all addresses in gateway.nodes have changed", "image.digest has not", "enabled=false has no effect", "podLabels.app is ignored", "restartPolicy is ignored")
	expect(succeeds, "nodes -f no-config.yaml --set-json 'config={}' --set backup.enabled=false", "removed the setting ttl")

	const fewer = "nodes -f no-config.yaml --set backup.enabled=false --set replicas="
	expect(succeeds, fewer+"4 && kubectl -n safeguards wait --for=create pvc/data-keys-3 --timeout=100s && "+fewer+"3", "keys-3 has a volume, but no pod")
	expect(succeeds, fewer+"2", "onced node remove keys-2", "onced node remove keys-3")
	expect(succeeds, "kubectl -n safeguards delete statefulset keys && "+fewer+"3,storage.size=2Gi", "volumes are smaller than storage.size", "patch pvc data-keys-0")

	// Two copies of the chart in one release do not mistake each other for a renamed one.
	expect(succeeds, "helm install shop shop/ && helm upgrade shop shop/ --set cart.enabled=true")
	expect(fails, "helm upgrade shop shop/ --set cart.enabled=true,cart.gateway.service=basket", "would delete the Deployment cart")
}
