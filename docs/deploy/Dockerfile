# The example application. Build it in the main folder of the repository:
# docker build -f docs/deploy/Dockerfile -t raft-example .
#
# For your own application, replace `example-app`.

FROM rust:1.100-slim-trixie AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package example-app --package raftctl \
    --package raft-storage-file --features raft-storage-file/tool,example-app/s3

FROM debian:trixie-slim
RUN useradd --uid 10001 raft && mkdir --mode 0700 /data /backups && chown raft /data /backups
# Backups in a bucket need these CAs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /source/target/release/example-app /source/target/release/raftctl \
    /source/target/release/raft-storage /usr/local/bin/
USER 10001
# Every node needs a volume of its own.
VOLUME /data
EXPOSE 7001
ENV RAFT_DATA=/data RAFT_ADDRESS=0.0.0.0:7001
ENTRYPOINT ["example-app"]
CMD ["serve"]
