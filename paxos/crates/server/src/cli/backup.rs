//! `backup`: saves, verifies and inspects backups.

use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::{
    admin::{Admin, Http},
    backup::{self, BackupHeader, Reader},
    common::{
        cli::{
            archive::AccessOptions,
            backup::{BackupCommand, NewBackup},
            new_file::{is_standard_output, scratch_directory},
            options::OutputFormat,
            runtime::unless_interrupted,
            terminal::{eprint_line, print_json, print_line, utc},
        },
        failure::{Exit, Result},
    },
    definition::Definition,
};

pub(super) async fn run<R: 'static>(service: &Definition<R>, command: &BackupCommand, http: Http) -> Result {
    let (header, output, text) = match command {
        BackupCommand::Save { file, data_dir, client, access } => {
            let admin = Admin::over(http, client.endpoints.clone()).with_timeout(client.timeout);
            let (header, name) = unless_interrupted(save(service, file, access, data_dir, &admin)).await?;
            header.caveats.iter().for_each(|caveat| eprint_line!("note: {caveat}"));
            if is_standard_output(file) {
                eprint_line!("saved {}", summary(&header));
                return Ok(Exit::Ok);
            }
            let text = format!("saved {name}: {}", summary(&header));
            (header, client.output, text)
        }
        BackupCommand::Verify(options) => {
            let header =
                backup::verify(service.program, options.open()?).map_err(|it| options.unusable(it))?;
            let text = format!("{} is valid: {}", options.file.display(), summary(&header));
            (header, options.output, text)
        }
        BackupCommand::Show(options) => {
            let (header, _) = Reader::open(options.open()?).map_err(|it| options.unusable(it))?;
            let text = details(&header);
            (header, options.output, text)
        }
    };
    match output {
        OutputFormat::Json => print_json(&header),
        OutputFormat::Table => print_line!("{text}"),
    }
    Ok(Exit::Ok)
}

async fn save<R: 'static>(
    service: &Definition<R>,
    file: &Path,
    access: &AccessOptions,
    data_dir: &[PathBuf],
    admin: &Admin,
) -> Result<(BackupHeader, String)> {
    let (output, writer) = NewBackup::create(file, access)?;
    // The size of a snapshot is not known in advance.
    let style = ProgressStyle::with_template("{bytes} saved").expect("the template is valid");
    let writer =
        ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear).wrap_write(writer);
    let header = match data_dir {
        [] => admin.download(writer).await?,
        _ => backup::save_directories(service, data_dir, &scratch_directory(file), writer).await?,
    };
    Ok((header, output.finish()?))
}

fn summary(header: &BackupHeader) -> String {
    match header.shards {
        0 => format!("slot {}, as of {}", header.slot, utc(header.taken_at)),
        shards => format!("{shards} shards, as of {} or later", utc(header.taken_at)),
    }
}

fn details(header: &BackupHeader) -> String {
    let mut lines = vec![
        format!("cluster   {}, taken at node {}", header.cluster, header.node),
        format!("taken     {}, by {} {}", utc(header.taken_at), header.program, header.version),
        format!("id        {}", header.id),
        if header.shards == 0 {
            format!("slot      {}", header.slot)
        } else {
            format!("shards    {}", header.shards)
        },
    ];
    lines.extend(header.caveats.iter().map(|caveat| format!("note      {caveat}")));
    lines.join("\n")
}
