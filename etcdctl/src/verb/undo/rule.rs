//! The rules that protect Kubernetes. A build with mutants breaks the one that [`mutants::VARIABLE`] names.

/// A rule of `server/docs/reference/undo-rules.md`.
#[derive(Debug, Clone, Copy)]
pub enum Rule {
    /// `--prefix` writes no object of Kubernetes.
    NotByPrefix,
    /// An object that exists is never overwritten.
    OnlyCreate,
    /// The old object is not being deleted.
    ActivePast,
    /// The live Namespace is not being deleted.
    NotTerminating,
    /// The source is of this cluster.
    SameCluster,
    /// An object must name the namespace itself.
    ConfirmNamespace,
    /// Each transaction has one object.
    OneAtATime,
    /// An owner comes before its dependents.
    OwnersFirst,
    /// A Namespace or a definition comes after its objects.
    NamespaceLast,
    /// Objects that controllers make again stay deleted.
    SkipGenerated,
    /// An object without a living owner stays deleted.
    NeedsOwner,
    /// Services, classes, and Pods and Jobs without a controller go through the API server.
    ThroughApiServer,
    /// A claim needs its volume.
    NeedsVolume,
    /// A value needs a sign that the API server can read it.
    OnlyReadable,
    /// An owner needs a controller manager that has never seen it deleted.
    NewManager,
    /// The conditions of the plan are checked again before the first write.
    CheckAgain,
    /// The output begins with the commands that retain endangered volumes.
    SaveVolumes,
    /// An object needs its Namespace and its definition.
    NeedsContainer,
    /// ReplicaSets come back with their owner.
    ReplicaSetsReturn,
    /// Volumes, Nodes, webhooks and unknown kinds of the whole cluster are not put back.
    KnownKinds,
    /// The manifest of a volume has the policy `Retain`.
    RetainInManifest,
    /// The manifest for an object that exists has the owners of that object.
    KeepLiveOwners,
    /// An object that another may name as its owner keeps its UID.
    OwnersKeepUid,
    /// A definition keeps the list of its stored versions.
    StoredVersions,
    /// An object that Kubernetes is still deleting does not count as present.
    StillDeleting,
    /// A claim that was created again does not count as present.
    NewClaim,
    /// The plan must fit the storage quota.
    FitsQuota,
    /// Each write must fit a request.
    FitsRequest,
}

impl Rule {
    /// Returns true, unless this process runs the mutant for the rule.
    pub fn holds(self) -> bool {
        let is_armed = mutants::SAID == mutants::MARK;
        !(is_armed && std::env::var(mutants::VARIABLE).is_ok_and(|name| name == format!("{self:?}")))
    }
}
