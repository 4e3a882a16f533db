package ctl

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/internal/cert"
	"github.com/onced/onced/internal/shell"
)

// CertCmd has the commands for the cluster file (package cert).
type CertCmd struct {
	Init   certInitCmd   `cmd:"" help:"Create the cluster file, which holds a new cluster's CA and its private key. Every node and every operator needs a copy."`
	CA     certCACmd     `cmd:"" name:"ca" help:"Print the public CA certificates that clients and gateways need to verify the nodes."`
	Status certStatusCmd `cmd:"" help:"Show the CAs in a cluster file and when they expire."`
	Rotate certRotateCmd `cmd:"" help:"Rotate the CA without downtime. Run this command three times, and distribute the cluster file after each step."`
}

type clusterFile struct {
	File string `arg:"" type:"path" nonempty:"" env:"ONCED_TLS" help:"Path of the cluster file (${env})."`
}

type certInitCmd struct {
	File string `arg:"" type:"path" nonempty:"" help:"Path of the cluster file to create."`
}

func (c *certInitCmd) Run(s *console.Session) error {
	f, err := cert.New(time.Now())
	if err != nil {
		return err
	}
	if err := f.Create(c.File); err != nil {
		return err
	}
	return s.Printf("%s: created the CA of a new cluster (%s). Anyone who can read this file has admin rights.\n"+
		"Copy it to every host of the cluster, make it readable by the user that runs onced, and start each node with --tls %s.\n", c.File, f.Digest(), shell.Quoted(c.File))
}

type certCACmd struct{ clusterFile }

func (c *certCACmd) Run(s *console.Session) error {
	f, err := cert.Read(c.File)
	if err != nil {
		return err
	}
	return s.Printf("%s", f.Trusted())
}

// fileAndNodes has the flags of commands that read the cluster file, and ask the nodes which one they
// have.
type fileAndNodes struct {
	clusterFile
	reach
}

// askNodes returns the status of the cluster from the first node that gives it. A removed node that
// still runs does not: it responds with 503. If no node does, the error is that of the last one.
func (c *fileAndNodes) askNodes(ctx context.Context) (report status.Cluster, err error) {
	for _, addr := range c.Addr {
		one := target{reach: reach{[]string{addr}, c.Timeout}, TLS: c.File}
		if _, report, err = one.status(ctx); err == nil {
			break
		}
	}
	return report, err
}

type certStatusCmd struct{ fileAndNodes }

// Run prints a table of the authorities. If a node can be reached, a table of the nodes follows.
func (c *certStatusCmd) Run(s *console.Session) error {
	f, err := cert.Read(c.File)
	if err != nil {
		return err
	}
	report, statusErr := c.askNodes(s.Ctx)
	fmt.Fprintf(s.Stdout, "%s: %s\n", c.File, f.Digest())
	table := console.NewTable(s.Stdout, "AUTHORITY\tUSE\tFROM\tUNTIL")
	use := "signs"
	for _, a := range f.Authorities() {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", a.Subject.CommonName, use, a.NotBefore.Format(time.DateOnly), a.NotAfter.Format(time.DateOnly))
		use = "trusted"
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if statusErr != nil {
		return s.Printf("Could not query the nodes: %s.\n", console.OneLine(statusErr))
	}
	fmt.Fprintln(table, "NODE\tTLS\tFILE")
	for _, n := range report.Nodes {
		fmt.Fprintf(table, "%s\t%s\t%s\n", n.ID, n.TLS, cmp.Or(n.ClusterFile, "–"))
	}
	return table.Flush()
}

type certRotateCmd struct {
	fileAndNodes
	Force bool `help:"Continue even if a gateway does not trust the new CA yet. That gateway loses its connection to the cluster."`
}

// nextSteps has the message after each of the three steps of a rotation. Each run of `onced cert
// rotate` takes one step, and the cluster file shows which one is next.
var nextSteps = map[cert.Step]string{
	cert.Introduced: "step 1 of 3: both the new CA and the old CA are now trusted.\n" +
		"Copy %[1]s to every host, and distribute the output of `onced cert ca %[1]s` to gateways, load balancers, Prometheus and applications. When all of them have it, run `onced cert rotate %[1]s` again.\n",
	cert.Switched: "step 2 of 3: the new CA now signs the nodes' certificates.\n" +
		"Copy %[1]s to every host. Nodes reload it every 10 s. When all of them have it, run `onced cert rotate %[1]s` again.\n",
	cert.Settled: "step 3 of 3: the old CA is no longer trusted.\n" +
		"Copy %[1]s to every host.\n",
}

// Run takes the next step. It fails if a reachable node does not have the file of the last step
// yet, or if a gateway would be cut off.
func (c *certRotateCmd) Run(s *console.Session) error {
	f, err := cert.Read(c.File)
	if err != nil {
		return err
	}
	report, statusErr := c.askNodes(s.Ctx)
	if statusErr != nil {
		fmt.Fprintf(s.Stdout, "Could not verify that all nodes have this file: %s.\n", console.OneLine(statusErr))
	}
	for _, n := range report.Nodes {
		if n.ClusterFile != "" && n.ClusterFile != f.Digest() {
			return fmt.Errorf("%s has a different cluster file (%s) than %s (%s): copy the newer one to every host, and wait 10 s for the nodes to read it", n.ID, n.ClusterFile, c.File, f.Digest())
		}
	}
	for _, g := range report.Gateways {
		if g.Missing != "" && !c.Force {
			return fmt.Errorf("the gateway %s does not trust %q yet, and would lose its connection to the cluster: replace its --tls file with the output of `onced cert ca %s`, and wait 10 s. To continue anyway, pass --force", g.Name, g.Missing, shell.Quoted(c.File))
		}
	}
	if f, err = f.Rotate(time.Now()); err != nil {
		return err
	}
	if err := f.Replace(c.File); err != nil {
		return err
	}
	return s.Printf("%s: "+nextSteps[f.Step()], shell.Quoted(c.File))
}
