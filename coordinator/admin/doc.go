// Package admin operates a cluster: it changes the members, lists the clients that share it, and
// recovers it. It is the library form of palisadectl. A program that only takes locks does not need
// it.
//
// Each function takes the [coordinator.Coordinator] through which it reaches the cluster. A change
// needs a member, or a client with an admin certificate.
//
// # Membership
//
// A cluster chooses its members from its processes, and exchanges one that stops, fails or stays
// down for a spare; see [SetAutoRepair]. [Resize] and [RemoveMember] change the members while the
// cluster serves locks. [Describe] reports the members, the spares, the groups and the changes in
// progress.
//
// # Tenants
//
// A tenant is the name in a client's certificate. All of its processes have the same rights, which
// member.Config.PolicyFile limits. [Clients] reports what each tenant uses. Members, and
// clients with an admin certificate, may always do everything.
//
// To end a single lease, call [coordinator.Coordinator.Revoke].
//
// # Recovery
//
// A recovery replaces a cluster with a new, empty one of the next generation. On ephemeral storage,
// that happens by itself after a loss of quorum; see member.Config.Storage. Order one if a majority
// of the persistent disks is lost, or to change Groups, Replicas or MaxTTL, or to return to one
// member.
//
// [PlanRecovery] asks the processes for their states and changes nothing. [RecoveryPlan.Execute]
// makes them retire their stores and form the new cluster. No process restarts.
//
// All leases, queue positions, minimum holds and detached locks are lost. Holders get
// [coordinator.ErrClusterChanged], and calls that wait for a lock continue in the new cluster. That
// cluster grants nothing until the old leases have expired, which takes 63 seconds with the default
// MaxTTL.
//
// Between the two steps, a person must confirm that the members in [RecoveryPlan.Missing] will not
// run with their data again. If a majority of the old cluster runs where the seeds do not lead, a
// key can have two holders until the clusters meet.
//
// The new tokens start above the clock, and above every counter that a node knows. If a guard
// rejects them nevertheless, see [RaiseTokens].
package admin
