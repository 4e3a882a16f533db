// Package system has the tests of the whole system. They run onced as users do, in processes: with
// services, load balancers, a browser and earlier releases, and with the commands that the docs show.
package system
