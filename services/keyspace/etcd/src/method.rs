//! [`Method`]: the calls, with their paths in gRPC and in the JSON gateway.

macro_rules! methods {
    ($($service:literal { $($name:ident $($gateway:literal)?: $request:ident -> $response:ident,)* })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $($($name,)*)*
        }

        impl Method {
            pub const ALL: &[Method] = &[$($(Method::$name,)*)*];

            pub fn name(self) -> &'static str {
                match self {
                    $($(Method::$name => stringify!($name),)*)*
                }
            }

            pub fn grpc_path(self) -> &'static str {
                if self == Method::HealthWatch {
                    return "/grpc.health.v1.Health/Watch";
                }
                match self {
                    $($(Method::$name => concat!("/", $service, "/", stringify!($name)),)*)*
                }
            }

            /// The names of its request and of its response in [`crate::DESCRIPTORS`].
            pub fn messages(self) -> [&'static str; 2] {
                match self {
                    $($(Method::$name => [concat!("etcd.", stringify!($request)), concat!("etcd.", stringify!($response))],)*)*
                }
            }

            fn below_gateway(path: &str) -> Option<Method> {
                match path {
                    $($($($gateway => Some(Method::$name),)?)*)*
                    _ => None,
                }
            }
        }
    };
}

methods! {
    "etcdserverpb.KV" {
        Range "kv/range": RangeRequest -> RangeResponse,
        RangeStream: RangeRequest -> RangeStreamResponse,
        Put "kv/put": PutRequest -> PutResponse,
        DeleteRange "kv/deleterange": DeleteRangeRequest -> DeleteRangeResponse,
        Txn "kv/txn": TxnRequest -> TxnResponse,
        Compact "kv/compaction": CompactionRequest -> HeaderResponse,
    }
    "etcdserverpb.Watch" {
        Watch "watch": WatchRequest -> WatchResponse,
    }
    "etcdserverpb.Lease" {
        LeaseGrant "lease/grant": LeaseGrantRequest -> LeaseResponse,
        LeaseRevoke "lease/revoke": LeaseRequest -> HeaderResponse,
        LeaseKeepAlive "lease/keepalive": LeaseRequest -> LeaseResponse,
        LeaseTimeToLive "lease/timetolive": LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse,
        LeaseLeases "lease/leases": Empty -> LeaseLeasesResponse,
    }
    "etcdserverpb.Cluster" {
        MemberList "cluster/member/list": Empty -> MemberListResponse,
        MemberAdd "cluster/member/add": Empty -> MemberListResponse,
        MemberRemove "cluster/member/remove": Empty -> MemberListResponse,
        MemberUpdate "cluster/member/update": Empty -> MemberListResponse,
        MemberPromote "cluster/member/promote": Empty -> MemberListResponse,
    }
    "etcdserverpb.Maintenance" {
        Alarm "maintenance/alarm": AlarmRequest -> AlarmResponse,
        Status "maintenance/status": Empty -> StatusResponse,
        Defragment "maintenance/defragment": Empty -> HeaderResponse,
        Hash "maintenance/hash": HashRequest -> HashResponse,
        HashKV "maintenance/hashkv": HashRequest -> HashResponse,
        Snapshot "maintenance/snapshot": Empty -> SnapshotResponse,
        MoveLeader "maintenance/transfer-leadership": Empty -> HeaderResponse,
        Downgrade "maintenance/downgrade": Empty -> HeaderResponse,
    }
    "etcdserverpb.Auth" {
        AuthEnable "auth/enable": Empty -> HeaderResponse,
        AuthDisable "auth/disable": Empty -> HeaderResponse,
        AuthStatus "auth/status": Empty -> AuthStatusResponse,
        Authenticate "auth/authenticate": AuthenticateRequest -> AuthenticateResponse,
        UserAdd "auth/user/add": UserAddRequest -> HeaderResponse,
        UserGet "auth/user/get": NameRequest -> RolesResponse,
        UserList "auth/user/list": Empty -> UsersResponse,
        UserDelete "auth/user/delete": NameRequest -> HeaderResponse,
        UserChangePassword "auth/user/changepw": UserChangePasswordRequest -> HeaderResponse,
        UserGrantRole "auth/user/grant": UserGrantRoleRequest -> HeaderResponse,
        UserRevokeRole "auth/user/revoke": UserRevokeRoleRequest -> HeaderResponse,
        RoleAdd "auth/role/add": NameRequest -> HeaderResponse,
        RoleGet "auth/role/get": RoleRequest -> RoleGetResponse,
        RoleList "auth/role/list": Empty -> RolesResponse,
        RoleDelete "auth/role/delete": RoleRequest -> HeaderResponse,
        RoleGrantPermission "auth/role/grant": RoleGrantPermissionRequest -> HeaderResponse,
        RoleRevokePermission "auth/role/revoke": RoleRevokePermissionRequest -> HeaderResponse,
    }
    "grpc.health.v1.Health" {
        Check: Empty -> HealthCheckResponse,
        HealthWatch: Empty -> HealthCheckResponse,
    }
    "v3lockpb.Lock" {
        Lock "lock/lock": LockRequest -> LockResponse,
        Unlock "lock/unlock": UnlockRequest -> HeaderResponse,
    }
    "v3electionpb.Election" {
        Campaign "election/campaign": LockRequest -> CampaignResponse,
        Proclaim "election/proclaim": ProclaimRequest -> HeaderResponse,
        Leader "election/leader": LeaderRequest -> LeaderResponse,
        Observe "election/observe": LeaderRequest -> LeaderResponse,
        Resign "election/resign": ProclaimRequest -> HeaderResponse,
    }
}

impl Method {
    pub fn streams_requests(self) -> bool {
        matches!(self, Method::Watch | Method::LeaseKeepAlive)
    }

    pub fn of_grpc_path(path: &str) -> Option<Method> {
        Method::ALL.iter().copied().find(|method| method.grpc_path() == path)
    }

    /// Older clients use the prefixes `/v3beta` and `/v3alpha`, and find leases below `kv`.
    pub fn of_gateway_path(path: &str) -> Option<Method> {
        let path = ["/v3/", "/v3beta/", "/v3alpha/"].into_iter().find_map(|prefix| path.strip_prefix(prefix))?;
        Method::below_gateway(if path.starts_with("kv/lease/") { &path["kv/".len()..] } else { path })
    }
}
