package main

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/remote"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/logging"
)

// allMetrics returns a registry with the metrics of every part of a node and of a gateway.
func allMetrics(t *testing.T) *prometheus.Registry {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, err := parseServe(t, "", "--data-dir", t.TempDir(), "--raft-addr", "127.0.0.1:0", "--upstream", "http://127.0.0.1:0", "--namespace", "authorization")
	must(err)
	log, metrics := slog.New(slog.DiscardHandler), prometheus.NewRegistry()
	metrics.MustRegister(buildInfo(), c.settingsInfo(), logging.DroppedLines)
	certificates, err := cert.Open(cert.Config{Log: log, Metrics: metrics})
	must(err)
	t.Cleanup(certificates.Close)
	node, err := cluster.Open(t.Context(), c.clusterConfig(certificates, log, metrics))
	must(err)
	t.Cleanup(func() { must(node.Close()) })
	api.New(c.apiConfig(node, certificates, nil, log, metrics))
	proxy, err := gateway.New(c.gatewayConfig(node, nil, log, metrics))
	must(err)
	t.Cleanup(proxy.Close)
	t.Cleanup(remote.New(remote.Config{Log: log, Metrics: metrics}).Close)
	return metrics
}

// A prometheus.Desc reveals its name, help text and labels only as a string.
var (
	descFields = regexp.MustCompile(`fqName: "(\w+)", help: (".*"), unit: (.*)`)
	descLabel  = regexp.MustCompile(`[{,](\w+)`)
)

// metricTable returns a row for each metric. It reads their descriptions, because /metrics leaves out a metric that has no series yet.
func metricTable(t *testing.T) string {
	metrics, descs := allMetrics(t), make(chan *prometheus.Desc, 1000)
	metrics.Describe(descs)
	close(descs)
	gathered, err := metrics.Gather()
	if err != nil {
		t.Fatal(err)
	}
	types, rows := map[string]string{}, map[string]string{}
	for _, family := range gathered {
		types[family.GetName()] = strings.ToLower(family.GetType().String())
	}
	for desc := range descs {
		fields := descFields.FindStringSubmatch(desc.String())
		name := fields[1]
		help, _ := strconv.Unquote(fields[2]) // it was printed with %q
		var labels []string
		for _, m := range descLabel.FindAllStringSubmatch(fields[3], -1) {
			labels = append(labels, m[1])
		}
		if types[name] == "" {
			types[name] = typeWithoutSeries(metrics, name, help, labels)
		}
		series := name
		if labels != nil {
			series += "{" + strings.Join(labels, ",") + "}"
		}
		rows[name] = fmt.Sprintf("| `%s` | %s | %s |\n", series, types[name], inMarkdown(help))
	}
	table := "\n| Metric and labels | Type | Meaning |\n| --- | --- | --- |\n"
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		table += rows[name]
	}
	return table + "\n"
}

// typeWithoutSeries registers the metric again, because the error contains the original collector.
func typeWithoutSeries(metrics *prometheus.Registry, name, help string, labels []string) string {
	err := metrics.Register(prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels))
	taken, _ := errors.AsType[prometheus.AlreadyRegisteredError](err)
	switch taken.ExistingCollector.(type) {
	case *prometheus.CounterVec:
		return "counter"
	case *prometheus.HistogramVec:
		return "histogram"
	}
	return "gauge"
}
