//! `backup`: saves, verifies and inspects backups.

use std::{fs::File, io, path::Path};

use anyhow::Context as _;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::{
    admin::{Admin, Http},
    backup::{self, BackupHeader, Reader},
    common::{
        cli::{
            backup::{BackupCommand, InspectOptions},
            new_file::{NewFile, is_standard_output, scratch_directory},
            options::OutputFormat,
            runtime::unless_interrupted,
            terminal::{eprint_line, print_json, print_line, progress_bar, utc},
        },
        failure::{Exit, Result},
        node::StartError,
    },
    definition::Definition,
};

pub(super) async fn run<R>(service: &Definition<R>, command: &BackupCommand, http: Http) -> Result {
    let unusable = |file: &Path, error: io::Error| StartError::Backup(file.into(), error.to_string());
    let (header, output, text) = match command {
        BackupCommand::Save { file, data_dir, client } => {
            let admin = Admin::over(http, client.endpoints.clone()).with_timeout(client.timeout);
            let header = unless_interrupted(save(service, file, data_dir.as_deref(), &admin)).await?;
            header.caveats.iter().for_each(|caveat| eprint_line!("note: {caveat}"));
            if is_standard_output(file) {
                eprint_line!("saved {}", summary(&header));
                return Ok(Exit::Ok);
            }
            let text = format!("saved {}: {}", file.display(), summary(&header));
            (header, client.output, text)
        }
        BackupCommand::Verify(InspectOptions { file, output }) => {
            let header = backup::open(service.program, file)
                .and_then(|_| verify(file))
                .map_err(|it| unusable(file, it))?;
            let text = format!("{} is valid: {}", file.display(), summary(&header));
            (header, *output, text)
        }
        BackupCommand::Show(InspectOptions { file, output }) => {
            let (header, _) = File::open(file).and_then(Reader::open).map_err(|it| unusable(file, it))?;
            let text = details(&header);
            (header, *output, text)
        }
    };
    match output {
        OutputFormat::Json => print_json(&header),
        OutputFormat::Table => print_line!("{text}"),
    }
    Ok(Exit::Ok)
}

async fn save<R>(
    service: &Definition<R>,
    file: &Path,
    data_dir: Option<&Path>,
    admin: &Admin,
) -> Result<BackupHeader> {
    let (output, writer) = NewFile::create(file)?;
    // The size of a snapshot is not known in advance.
    let style = ProgressStyle::with_template("{bytes} saved").expect("the template is valid");
    let writer =
        ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear).wrap_write(writer);
    let header = match data_dir {
        Some(directory) => backup::save_directory(service, directory, &scratch_directory(file), writer)
            .await
            .with_context(|| format!("cannot back up {}", directory.display()))?,
        None => admin.download(writer).await?,
    };
    output.finish()?;
    Ok(header)
}

fn verify(file: &Path) -> io::Result<BackupHeader> {
    let (header, reader) = Reader::open(progress_bar(file.metadata()?.len()).wrap_read(File::open(file)?))?;
    reader.finish().map(|()| header)
}

fn summary(header: &BackupHeader) -> String {
    format!("slot {}, as of {}", header.slot, utc(header.taken_at))
}

fn details(header: &BackupHeader) -> String {
    let mut lines = vec![
        format!("cluster   {}, taken at node {}", header.cluster, header.node),
        format!("taken     {}, by {} {}", utc(header.taken_at), header.program, header.version),
        format!("id        {}", header.id),
        format!("slot      {}", header.slot),
    ];
    lines.extend(header.caveats.iter().map(|caveat| format!("note      {caveat}")));
    lines.join("\n")
}
