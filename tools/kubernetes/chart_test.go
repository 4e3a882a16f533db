//go:build linux

package kubernetes

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestTheManifestsAreGeneratedFromTheChart(t *testing.T) {
	t.Parallel()
	needPrograms(t, "helm")
	script, err := filepath.Abs("../../scripts/manifests")
	check(t, err)
	dir := workDir(t)
	if out, err := shell(t, dir, dir+"/none", "mkdir new && '"+script+"' new && diff -ru deploy/kubernetes new"); err != nil {
		t.Errorf("deploy/kubernetes is out of date: change the chart, and run scripts/manifests\n%s", out)
	}
}

func TestTheChartHasTheVersionOfTheProgram(t *testing.T) {
	version := regexp.MustCompile(`const version = "(.*)"`).FindStringSubmatch(read(t, "../../cmd/onced/version.go"))[1]
	if want := "\nversion: " + version + "\nappVersion: " + version + "\n"; !strings.Contains(read(t, "../../deploy/helm/onced/Chart.yaml"), want) {
		t.Errorf("Chart.yaml should have:%sThen run scripts/manifests", want)
	}
}

func TestAnUpdateOutwaitsDNSCaches(t *testing.T) {
	for _, field := range []string{"initialDelaySeconds: 35", "minReadySeconds: 35"} {
		if !strings.Contains(read(t, "../../deploy/kubernetes/onced.yaml"), field) {
			t.Errorf("the nodes lack %s, and clusters cache names for 30 s", field)
		}
	}
}

func TestTheChartRefusesValuesThatCannotWork(t *testing.T) {
	t.Parallel()
	needPrograms(t, "helm")
	dir := workDir(t)
	for values, reason := range map[string]string{
		"gateway.service=a,gateway.container.image=a,gateway.serviceAccountName=a": "rename it to serviceAccount.name",
		"replica=5":                        "replica",
		"bootstrap=true":                   "bootstrap",
		"bootstrap=9999999999":             "in the future",
		"bootstrap=$(date +%s),replicas=5": "set initialReplicas to 5",
		"restore=true,replicas=5":          "set initialReplicas to 5",
		"config.await-bootstrap=false":     "config.await-bootstrap is set by the chart",
		"backup.enabled=true":              "backups would be lost",
		"image.digest=latest":              "digest",
		"podMonitor.enabled=true":          "podMonitor.caSecret must name",
		"podMonitor.enabled=true,podMonitor.caSecret=onced-cluster":            "it holds the CA's private key",
		"serviceAccount.annotations.a=b":                                       "needs serviceAccount.create",
		"resources.requests.memory=3Gi,resources.limits.memory=2Gi":            "resources.requests.memory is 3Gi, above the limit of 2Gi",
		"gateway.container.image=a":                                            "gateway.service is missing",
		"gateway.service=a":                                                    "gateway.container.image is missing",
		"gateway.service=a,bootstrap=1":                                        "has no nodes",
		"gateway.service=a,gateway.container.image=a,gateway.config.service=b": "gateway.config.service is set by the chart",
	} {
		if out, err := shell(t, dir, dir+"/none", "helm template onced deploy/helm/onced --kube-version 1.29.0 --set "+values); err == nil || !strings.Contains(out, reason) {
			t.Errorf("%s should fail with %q: %v: %.300s", values, reason, err, out)
		}
	}
}

func TestOnlyAFreshInstallHasTheBootstrap(t *testing.T) {
	t.Parallel()
	needPrograms(t, "helm")
	dir := workDir(t)
	for flags, want := range map[string]bool{
		"--set bootstrap=$(($(date +%s) - 600))":   true,
		"--set bootstrap=$(($(date +%s) - 901))":   false,
		"--set bootstrap=$(date +%s) --is-upgrade": false,
	} {
		out, err := shell(t, dir, dir+"/none", "helm template onced deploy/helm/onced --kube-version 1.29.0 "+flags)
		if err != nil || strings.Contains(out, "[node, bootstrap, --until, ") != want {
			t.Errorf("with %s: %v: %s", flags, err, out)
		}
	}
}

func TestTheChartKeepsOffAndReportsABackupAfterItsUpload(t *testing.T) {
	t.Parallel()
	needPrograms(t, "helm")
	dir := workDir(t)
	out, err := shell(t, dir, dir+"/none", "helm template onced deploy/helm/onced --kube-version 1.29.0 "+
		"--set config.gateway-settle=false,config.preset=false,backup.enabled=true,backup.upload.image=copier")
	want := regexp.MustCompile(`(?s)initContainers:.*--no-report.*name: upload.*containers:.*--check, --report`)
	if err != nil || !strings.Contains(out, `gateway-settle: "off"`) || !strings.Contains(out, `preset: "off"`) || !want.MatchString(out) {
		t.Errorf("%v: %s", err, out)
	}
}

// docs/kubernetes.md runs its commands in the source directory.
func TestGitIgnoresTheSecretsThatTheManualWrites(t *testing.T) {
	for _, file := range []string{"onced.pem", "token", "token.new", "before.backup", "before.new"} {
		if !strings.Contains(read(t, "../../.gitignore"), "\n/"+file+"\n") {
			t.Errorf(".gitignore lacks /%s", file)
		}
	}
}

func TestAContainerCanMountTheConfiguration(t *testing.T) {
	t.Parallel()
	needPrograms(t, "helm")
	dir := workDir(t)
	out, err := shell(t, dir, dir+"/none", "helm template onced deploy/helm/onced --kube-version 1.29.0 "+
		"--set 'gateway.service=a,gateway.container.image=a,gateway.config.ttl=48h,gateway.container.volumeMounts[0].name=onced-config'")
	if err != nil || strings.Count(out, "{name: onced-config, downwardAPI") != 1 {
		t.Errorf("want one volume of the configuration: %v: %s", err, out)
	}
}
