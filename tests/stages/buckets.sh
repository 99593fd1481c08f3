# shellcheck shell=bash
# objects, snapshots and the archive in real object stores: SeaweedFS for s3://, and Azurite for az://

count() { git grep -h '^#\[ignore' -- tests/it/archive/real_stores.rs | wc -l; }

# Microsoft's emulator of Azure Blob Storage, with a Node.js of its own.
use_azurite() {
    local folder=${tools_dir:?}/azurite-3.37.0
    export PATH=$folder/bin:$PATH AZURITE_BIN=$folder/bin/azurite-blob
    [ -x "$AZURITE_BIN" ] && return
    [ -x "$folder/bin/npm" ] || from_conda_forge "$folder" nodejs=22 || return
    npm install --global --prefix "$folder" --ignore-scripts --no-audit --no-fund --no-update-notifier "azurite@${folder##*-}"
}

run() {
    tests/own-network true || skip buckets "cannot make a network namespace"
    use_seaweed || skip buckets "micromamba cannot install SeaweedFS"
    use_azurite || skip buckets "micromamba and npm cannot install Azurite"
    export logs checkout
    # In a network of their own, the programs reach only each other.
    programs | tests/own-network bash -c '. tests/stages/lib/results.sh && each --only works_beside_foreign_objects --only azurite_takes_a_signature rust --ignored'
}
