# The system in which the workflows build and test. `cargo xtask setup` needs the packages of Debian 12, and GitHub's machines run Ubuntu.
FROM rust:1.100.1-bookworm
# The tests are written for this version of the docker CLI.
COPY --from=docker:28.2.2-cli /usr/local/bin/docker /usr/local/bin/docker
# `cargo xtask setup` installs Node.js and the S3 server with it.
COPY --from=mambaorg/micromamba:2.3.2 /bin/micromamba /usr/local/bin/micromamba
ENV RUSTUP_TOOLCHAIN=1.100.1
RUN rustup component add clippy rustfmt && git config --system safe.directory '*'
WORKDIR /skep
