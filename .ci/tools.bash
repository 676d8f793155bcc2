# Installs the programs that the stages of .ci/run need. Tests find servers in PATH, and skip
# without them.

# postgresql reports whether a server can be started here. Debian does not put it
# into PATH.
postgresql() { command -v initdb || compgen -G '/usr/lib/postgresql/*/bin/initdb'; } >/dev/null

# has_ip reports whether the program ip is there. Only root is sure to have its directory in PATH.
has_ip() { PATH=$PATH:/usr/sbin:/sbin command -v ip >/dev/null; }

# has_nft does the same for the program nft.
has_nft() { PATH=$PATH:/usr/sbin:/sbin command -v nft >/dev/null; }

# debian_tools installs missing programs from Debian.
debian_tools() {
	local missing=() server=()
	command -v make >/dev/null || missing+=(make)
	command -v protoc >/dev/null || missing+=(protobuf-compiler)
	command -v "$(go env CC)" >/dev/null || missing+=(gcc libc6-dev) # the race detector links with it
	postgresql || server+=(postgresql)
	# Without these, their tests are skipped.
	[[ -x /usr/sbin/nginx ]] || server+=(nginx-light)
	[[ -x /usr/sbin/haproxy ]] || server+=(haproxy)
	[[ -x /usr/sbin/apache2 ]] || server+=(apache2-bin) # only the program: no service is started
	[[ -x /usr/sbin/pgbouncer ]] || server+=(pgbouncer)
	command -v promtool >/dev/null || server+=(prometheus)
	command -v chromium >/dev/null || server+=(chromium)
	has_ip || server+=(iproute2)
	has_nft || server+=(nftables) # Debian does not enable its service
	if ((${#missing[@]} + ${#server[@]} == 0)); then
		echo 'all are installed'
		return
	fi
	local sudo=()
	if ((EUID != 0)); then
		if ! sudo -n true 2>/dev/null; then
			if ((${#missing[@]} > 0)); then
				unpack "${missing[@]}"
			fi
			return
		fi
		sudo=(sudo -n)
	fi
	run "${sudo[@]}" apt-get -q update
	# Without TMPDIR: a server that the system starts now does not belong to this run.
	run "${sudo[@]}" env -u TMPDIR DEBIAN_FRONTEND=noninteractive apt-get -qy install --no-install-recommends "${missing[@]}" "${server[@]}"
}

# conda_tools installs missing servers from conda-forge into the temporary directory.
conda_tools() {
	local wanted=(consul:consul etcd:etcd minio:minio-server) missing=() pair # program:package
	if $full; then
		wanted+=(kube-apiserver:kubernetes-server kubectl:kubernetes-client)
	fi
	for pair in "${wanted[@]}"; do
		command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
	done
	local why='micromamba is not there to install it'
	if ((${#missing[@]} > 0)) && command -v micromamba >/dev/null; then
		why='micromamba could not install it' # conda-forge lacks some for some processors
		run env CONDA_PKGS_DIRS="$tmp/conda-packages" MAMBA_REGISTER_ENVS=false \
			micromamba create -qy -p "$tmp/conda" --override-channels -c conda-forge "${missing[@]}" || true
	fi
	for pair in "${wanted[@]}"; do
		if ! command -v "${pair%:*}" >/dev/null; then
			not_tested "all that needs a real ${pair%:*}, because $why"
		fi
	done
}

# redis_tools only unpacks Debian's Redis, because installing it would start a service on the machine.
# The program redis-server is a link to a program of redis-tools.
redis_tools() {
	command -v redis-server >/dev/null || unpack redis-server redis-tools
}

# kubernetes_tools puts the programs of a cluster into a directory. Debian's packages are only unpacked, because
# installing them would start services on the machine.
kubernetes_tools() {
	mkdir -p "$1" &&
		run env CONDA_PKGS_DIRS="$tmp/conda-packages" MAMBA_REGISTER_ENVS=false \
			micromamba create -qy -p "$1/conda" --override-channels -c conda-forge kubernetes-{client,node,server}=1.34 coredns etcd &&
		unpack_into "$1/debian" containerd containernetworking-plugins iproute2 nftables openssl runc
}

# note_missing_servers says which tests will skip, because debian_tools could not install their servers.
note_missing_servers() {
	local why='because this user may not install it' program
	command -v chromium >/dev/null || not_tested "the status page and the file handlers in chromium, $why"
	for program in nginx haproxy apache2 pgbouncer; do
		[[ -x /usr/sbin/$program ]] || not_tested "all that needs a real $program, $why"
	done
	command -v promtool >/dev/null || not_tested "the alerts and the dashboard with a real Prometheus, $why"
	if ! has_ip; then
		not_tested "examples/service in containers with two networks, which needs iproute2, $why"
	elif ! unshare --map-root-user --mount --net true 2>/dev/null; then
		not_tested 'examples/service in containers with two networks, because this user may not make namespaces'
	fi
	if ! has_ip || ! has_nft; then
		not_tested "PartitionTTL behind a real firewall, which needs iproute2 and nftables, $why"
	elif ! unshare --map-root-user --net true 2>/dev/null; then
		not_tested 'PartitionTTL behind a real firewall, because this user may not make namespaces'
	fi
	postgresql || not_tested "invalidation/postgres and examples/postgres with a real PostgreSQL, $why"
}

# unpack provides programs without installing their packages, so any user may call it. It
# unpacks the packages and their dependencies in the temporary directory. A compiler would
# not find its headers there.
unpack() {
	if [[ " $* " == *' gcc '* ]]; then
		echo 'gcc and libc6-dev are missing, and this user may not install them'
		return 1
	fi
	local program
	unpack_into "$tmp/root" "$@"
	# Each stage is a process of its own, so the programs get scripts that tell them where their libraries are.
	mkdir -p "$tmp/unpacked/bin"
	for program in "$tmp"/root/usr/bin/*; do
		printf '#!/bin/sh\nLD_LIBRARY_PATH=%s exec %s "$@"\n' "$(echo "$tmp"/root/usr/lib/*-linux-*)" "$program" >"$tmp/unpacked/bin/${program##*/}"
	done
	chmod +x "$tmp"/unpacked/bin/*
}

# unpack_into DIR PACKAGE... unpacks Debian's packages, and those of their dependencies that the machine lacks.
unpack_into() {
	local root=$1 state=$1.apt deb
	local apt=(apt-get -q -o "Dir::State=$state" -o "Dir::Cache=$state" -o Dir::State::status=/var/lib/dpkg/status -o Debug::NoLocking=1)
	shift
	mkdir -p "$state/lists/partial" "$state/archives/partial" "$root"
	run "${apt[@]}" update || return
	run "${apt[@]}" -y --no-install-recommends --download-only --reinstall install "$@" || return
	for deb in "$state"/archives/*.deb; do
		run dpkg -x "$deb" "$root" || return
	done
}
